//! One of three nodes of raft-rs with raft-engine: `raft-rs-node ID DIRECTORY ADDRESS...`.
//! It reads commands from stdin and writes answers to stdout, each as one line of JSON.
mod load;
mod node;
mod transport;

use node::{Event, Node, IS_LEADER};
use serde_json::{json, Value};
use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use tokio::sync::oneshot;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let (id, addresses): (u64, _) = (args[1].parse().unwrap(), &args[3..]);
    let (events, inbox) = channel();
    transport::listen(&addresses[id as usize - 1], events.clone());
    let node = Node::new(id, &args[2], transport::Peers::new(addresses));
    std::thread::spawn(move || node.run(inbox));

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    let propose = move |data| {
        let (answer, answered) = oneshot::channel();
        let sent = events.send(Event::Propose(data, answer));
        async move { sent.is_ok() && answered.await.unwrap_or(false) }
    };
    for line in std::io::stdin().lines() {
        let command: Value = serde_json::from_str(&line.unwrap()).unwrap();
        if command["do"] == "status" {
            println!("{}", json!({"leader": IS_LEADER.load(Ordering::Relaxed)}));
        } else {
            println!(
                "{}",
                runtime.block_on(load::load(&command, propose.clone()))
            );
        }
    }
}
