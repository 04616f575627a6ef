//! A queue in which applications take turns. Each application's items stay in order.

use std::collections::{BTreeMap, VecDeque};

use super::Application;

#[derive(Debug)]
pub struct RoundRobin<T> {
    /// No queue is empty.
    queues: BTreeMap<Application, VecDeque<T>>,
    turns: VecDeque<Application>,
    len: usize,
}

impl<T> Default for RoundRobin<T> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            turns: VecDeque::new(),
            len: 0,
        }
    }
}

impl<T> RoundRobin<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn push(&mut self, application: Application, item: T) {
        let queue = self.queues.entry(application).or_default();
        if queue.is_empty() {
            self.turns.push_back(application);
        }
        queue.push_back(item);
        self.len += 1;
    }

    pub fn pop(&mut self) -> Option<T> {
        let application = self.turns.pop_front()?;
        let mut queue = self.queues.remove(&application)?;
        let item = queue.pop_front()?;
        if !queue.is_empty() {
            self.queues.insert(application, queue);
            self.turns.push_back(application);
        }
        self.len -= 1;
        Some(item)
    }
}
