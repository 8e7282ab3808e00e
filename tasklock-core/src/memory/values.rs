//! The values that a memory store keeps in addition to its locks.

use std::collections::HashMap;

use crate::{backend::ValueChange, model::key::name::Key, policy::options::Ttl, runtime::clock::Mono};

/// Values by key, each with its expiry time. Expired values are removed when the table has doubled since the last
/// sweep.
#[derive(Default)]
pub(super) struct Table {
    values: HashMap<Key, (String, Mono)>,
    sweep_at: usize,
}

/// A table with fewer values is not searched for expired ones.
const MIN_VALUES_TO_SWEEP: usize = 64;

impl Table {
    pub(super) fn get(&self, key: &Key, now: Mono) -> Option<&str> {
        self.values.get(key).filter(|(_, until)| *until > now).map(|(value, _)| value.as_str())
    }

    pub(super) fn change(&mut self, key: &Key, change: &ValueChange, now: Mono) -> bool {
        let value = self.get(key, now);
        if !change.when.holds(value) {
            return false;
        }
        let was_there = value.is_some();
        match &change.to {
            Some((value, keep)) => {
                self.set(key, value, *keep, now);
                true
            }
            None => {
                self.values.remove(key);
                self.shrink_if_sparse();
                was_there
            }
        }
    }

    pub(super) fn set(&mut self, key: &Key, value: &str, keep: Ttl, now: Mono) {
        let until = keep.duration().map_or(Mono::NEVER, |keep| now.after(keep));
        self.values.insert(key.clone(), (value.to_owned(), until));
        if self.values.len() >= self.sweep_at.max(MIN_VALUES_TO_SWEEP) {
            self.sweep(now);
        }
    }

    fn sweep(&mut self, now: Mono) {
        self.values.retain(|_, (_, until)| *until > now);
        self.sweep_at = self.values.len() * 2;
        self.shrink_if_sparse();
    }

    fn shrink_if_sparse(&mut self) {
        if self.values.capacity() > MIN_VALUES_TO_SWEEP * 4 && self.values.len() < self.values.capacity() / 8 {
            self.values.shrink_to(self.values.len() * 2);
        }
    }
}
