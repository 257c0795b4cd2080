//! The main loop: one thread steps the node, sends, writes and syncs.
use crate::transport::Peers;
use raft::eraftpb::{ConfState, Entry, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};
use raft_engine::{Engine, LogBatch, MessageExt, ReadableSize};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const TICK: Duration = Duration::from_millis(50);
/// The number of applied entries that stay in memory for a slow follower.
const KEPT: u64 = 100_000;

pub static IS_LEADER: AtomicBool = AtomicBool::new(false);

struct Entries;
impl MessageExt for Entries {
    type Entry = Entry;
    fn index(e: &Entry) -> u64 {
        e.index
    }
}

pub enum Event {
    Messages(Vec<Message>),
    Propose(Vec<u8>, oneshot::Sender<bool>),
}

pub struct Node {
    raw: RawNode<MemStorage>,
    engine: Engine,
    batch: LogBatch,
    peers: Peers,
    waiting: VecDeque<oneshot::Sender<bool>>,
    compacted: u64,
}

impl Node {
    pub fn new(id: u64, dir: &str, peers: Peers) -> Self {
        let engine = Engine::open(raft_engine::Config {
            dir: dir.to_owned(),
            batch_compression_threshold: ReadableSize(0),
            // Files are filled with zeros first, so that a sync changes no metadata.
            prefill_for_recycle: true,
            prefill_limit: Some(ReadableSize::mb(256)),
            ..Default::default()
        })
        .unwrap();
        let storage = MemStorage::new_with_conf_state(ConfState {
            voters: vec![1, 2, 3],
            ..Default::default()
        });
        let config = Config {
            id,
            election_tick: 20,
            heartbeat_tick: 2,
            max_size_per_msg: 4 << 20,
            max_inflight_msgs: 256,
            batch_append: true,
            check_quorum: true,
            pre_vote: true,
            ..Default::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, storage, &logger).unwrap();
        Node {
            raw,
            engine,
            batch: LogBatch::with_capacity(64),
            peers,
            waiting: VecDeque::new(),
            compacted: 0,
        }
    }

    pub fn run(mut self, inbox: Receiver<Event>) {
        let mut ticked = Instant::now();
        loop {
            let first = inbox.recv_timeout(TICK.saturating_sub(ticked.elapsed()));
            self.step(first.into_iter().chain(inbox.try_iter()));
            if ticked.elapsed() >= TICK {
                ticked = Instant::now();
                self.raw.tick();
            }
            if self.raw.has_ready() {
                self.handle_ready();
                self.compact();
            }
            IS_LEADER.store(
                self.is_leader() && self.raw.raft.raft_log.applied > 0,
                Ordering::Relaxed,
            );
        }
    }

    fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Passes the events to the node, with all requests as one proposal.
    fn step(&mut self, events: impl Iterator<Item = Event>) {
        let mut proposal = Message {
            from: self.raw.raft.id,
            ..Default::default()
        };
        proposal.set_msg_type(MessageType::MsgPropose);
        for event in events {
            match event {
                Event::Messages(messages) => messages
                    .into_iter()
                    .for_each(|each| drop(self.raw.step(each))),
                Event::Propose(data, answer) if self.is_leader() => {
                    proposal.entries.push(Entry {
                        data: data.into(),
                        ..Default::default()
                    });
                    self.waiting.push_back(answer);
                }
                Event::Propose(_, answer) => {
                    let _ = answer.send(false);
                }
            }
        }
        if !proposal.entries.is_empty() {
            self.raw.raft.step(proposal).unwrap();
        }
    }

    fn handle_ready(&mut self) {
        let mut ready = self.raw.ready();
        assert!(ready.snapshot().is_empty(), "no follower needs a snapshot");
        self.peers.send(ready.take_messages());
        self.apply(ready.take_committed_entries());
        if !ready.entries().is_empty() {
            self.batch
                .add_entries::<Entries>(1, ready.entries())
                .unwrap();
            self.raw.store().wl().append(ready.entries()).unwrap();
        }
        if let Some(hard) = ready.hs() {
            self.batch.put_message(1, b"hard".to_vec(), hard).unwrap();
            self.raw.store().wl().set_hardstate(hard.clone());
        }
        if !self.batch.is_empty() {
            self.engine
                .write(&mut self.batch, ready.must_sync())
                .unwrap();
        }
        self.peers.send(ready.take_persisted_messages());
        let mut light = self.raw.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.raw.store().wl().mut_hard_state().set_commit(commit);
        }
        self.peers.send(light.take_messages());
        self.apply(light.take_committed_entries());
        self.raw.advance_apply();
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        if !self.is_leader() {
            self.waiting.clear();
        }
        for _ in entries.iter().filter(|entry| !entry.data.is_empty()) {
            if let Some(answer) = self.waiting.pop_front() {
                let _ = answer.send(true);
            }
        }
    }

    fn compact(&mut self) {
        let applied = self.raw.raft.raft_log.applied;
        if applied > self.compacted + 2 * KEPT {
            self.compacted = applied - KEPT;
            self.raw.store().wl().compact(self.compacted).unwrap();
        }
    }
}
