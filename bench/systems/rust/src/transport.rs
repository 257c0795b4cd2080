//! Messages over TCP, each after its length. One thread reads each connection.
use crate::node::Event;
use protobuf::Message as _;
use raft::eraftpb::Message;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::Sender;

pub fn listen(address: &str, events: Sender<Event>) {
    let listener = TcpListener::bind(address).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let events = events.clone();
            std::thread::spawn(move || read(stream, events));
        }
    });
}

fn read(mut stream: TcpStream, events: Sender<Event>) {
    stream.set_nodelay(true).unwrap();
    let mut buffer = vec![0u8; 1 << 20];
    let (mut from, mut to) = (0, 0);
    loop {
        if to == buffer.len() {
            buffer.copy_within(from..to, 0);
            (from, to) = (0, to - from);
            if to > buffer.len() / 2 {
                buffer.resize(buffer.len() * 2, 0);
            }
        }
        match stream.read(&mut buffer[to..]) {
            Ok(0) | Err(_) => return,
            Ok(count) => to += count,
        }
        let mut messages = Vec::new();
        while to - from >= 4 {
            let size = u32::from_le_bytes(buffer[from..from + 4].try_into().unwrap()) as usize;
            if to - from - 4 < size {
                break;
            }
            messages.push(Message::parse_from_bytes(&buffer[from + 4..from + 4 + size]).unwrap());
            from += 4 + size;
        }
        if from == to {
            (from, to) = (0, 0);
        }
        if !messages.is_empty() && events.send(Event::Messages(messages)).is_err() {
            return;
        }
    }
}

pub struct Peers {
    addresses: Vec<String>,
    streams: Vec<Option<TcpStream>>,
    buffers: Vec<Vec<u8>>,
}

impl Peers {
    pub fn new(addresses: &[String]) -> Self {
        Peers {
            addresses: addresses.to_vec(),
            streams: addresses.iter().map(|_| None).collect(),
            buffers: vec![Vec::new(); addresses.len()],
        }
    }

    pub fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let buffer = &mut self.buffers[message.to as usize - 1];
            buffer.extend((message.compute_size()).to_le_bytes());
            message.write_to_vec(buffer).unwrap();
        }
        for at in 0..self.buffers.len() {
            if self.buffers[at].is_empty() {
                continue;
            }
            if self.streams[at].is_none() {
                self.streams[at] = TcpStream::connect(&self.addresses[at]).ok();
                if let Some(stream) = &self.streams[at] {
                    stream.set_nodelay(true).unwrap();
                }
            }
            if let Some(stream) = &mut self.streams[at] {
                if stream.write_all(&self.buffers[at]).is_err() {
                    self.streams[at] = None;
                }
            }
            self.buffers[at].clear();
        }
    }
}
