//! The steps that read and change the value beside a lock.

use std::time::Duration;

use tasklock_core::{
    Ttl,
    backend::{Claim, RenewReply, ValueChange},
};

use super::draft::Draft;
use crate::record::{Value, micros};

impl Draft<'_> {
    pub(crate) fn value(&self) -> Option<&str> {
        let is_live = |value: &&Value| value.expires.is_none_or(|expires| expires > self.now.earliest);
        self.record.value.as_ref().filter(is_live).map(|value| value.text.as_str())
    }

    pub(crate) fn change_value(&mut self, change: &ValueChange) -> bool {
        let present = self.value();
        if !change.when.holds(present) || (present.is_none() && change.to.is_none()) {
            return false;
        }
        self.must_write |= change.must_write;
        self.record.value = change.to.as_ref().map(|(text, keep)| self.new_value(text, *keep));
        true
    }

    pub(crate) fn renew_with_value(&mut self, claim: &Claim, text: &str, keep: Ttl) -> RenewReply {
        let renewed = self.renew(claim);
        if renewed != RenewReply::NotHeld {
            self.record.value = Some(self.new_value(text, keep));
        }
        renewed
    }

    /// Removes a value that would last longer than this.
    pub(crate) fn remove_value_outlasting(&mut self, longest: Duration) {
        let latest = self.now.latest.saturating_add(micros(longest));
        self.record.value.take_if(|value| value.expires.is_none_or(|expires| expires > latest));
    }

    fn new_value(&self, text: &str, keep: Ttl) -> Value {
        let expires = keep.duration().map(|keep| self.now.latest.saturating_add(micros(keep)));
        Value { text: text.to_owned(), expires }
    }
}
