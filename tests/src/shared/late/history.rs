//! What has happened in one case, and the checks. `docs/reference/limits.md` states each exemption, under "Late requests".

use std::collections::HashMap;

use tasklock::{FencingToken, Guard, When, inspect::LockState};

use super::programs::{Kind, Task};

/// The error describes a violation.
pub(super) type Check<T = ()> = Result<T, String>;

#[derive(Default)]
pub(super) struct History {
    pub(super) holders: HashMap<Task, Holder>,
    /// All grants so far.
    grants: Vec<(Kind, FencingToken)>,
    /// The value that the store must have, unless a write in doubt has arrived.
    pub(super) value: Option<String>,
    in_doubt: Vec<(String, Condition)>,
}

pub(super) struct Holder {
    pub(super) guard: Guard,
    pub(super) kind: Kind,
    /// The lock was broken, or another holder has got it after an expiry.
    pub(super) is_displaced: bool,
}

/// When a write of the value may take effect.
pub(super) enum Condition {
    /// Until the key has a later grant than this one.
    Grant(FencingToken),
    Value(When),
}

impl History {
    /// Tokens rise, and the new holder excludes no lease that its holder still relies on.
    pub(super) fn granted(&mut self, task: Task, kind: Kind, guard: Guard) -> Check {
        self.note_token(task, kind, guard.fencing_token())?;
        for (other, holder) in &mut self.holders {
            let has_same_member = guard.member().is_some() && guard.member() == holder.guard.member();
            if kind.excludes(holder.kind) || has_same_member {
                if !holder.is_displaced && holder.guard.is_held() {
                    return Err(format!("{task:?} gets the lock while {other:?} relies on it"));
                }
                holder.is_displaced = true;
            }
        }
        self.holders.insert(task, Holder { guard, kind, is_displaced: false });
        Ok(())
    }

    pub(super) fn note_token(&mut self, task: Task, kind: Kind, token: FencingToken) -> Check {
        if let Some(last) = self.last_token(kind).filter(|last| *last >= token) {
            return Err(format!("{task:?} gets the token {token} after {last}"));
        }
        self.grants.push((kind, token));
        Ok(())
    }

    pub(super) fn broken(&mut self, kind: Kind) {
        for holder in self.holders.values_mut().filter(|holder| holder.kind.has_the_key_of(kind)) {
            holder.is_displaced = true;
        }
    }

    /// Notes a write of the value that has failed. It may still arrive.
    pub(super) fn doubt(&mut self, value: String, condition: Condition) {
        self.in_doubt.push((value, condition));
    }

    /// The value changes by itself only if a write in doubt arrives while its condition holds. Call this after each step.
    pub(super) fn check_value(&mut self, found: Option<String>) -> Check {
        if found != self.value {
            let explains = |(value, condition): &(String, Condition)| match condition {
                _ if found.as_ref() != Some(value) => false,
                Condition::Grant(_) => true,
                Condition::Value(when) => when.holds(self.value.as_deref()),
            };
            let index = self.in_doubt.iter().position(explains);
            self.in_doubt.remove(index.ok_or(format!("the value {:?} has become {found:?}", self.value))?);
            self.value = found;
        }
        // Only now, because a write may have arrived just before the grant of this step.
        let last = self.last_token(Kind::Writer);
        self.in_doubt.retain(|(_, condition)| !matches!(condition, Condition::Grant(token) if Some(*token) < last));
        Ok(())
    }

    fn last_token(&self, of: Kind) -> Option<FencingToken> {
        self.grants.iter().rfind(|(kind, _)| kind.has_the_key_of(of)).map(|(_, token)| *token)
    }
}

impl Holder {
    /// Whether the lease may have ended without a fault.
    pub(super) fn may_have_ended(&self) -> bool {
        self.is_displaced || self.kind == Kind::Brief
    }

    /// The store keeps the lease until its holder's deadline. `state` was read before this call.
    pub(super) fn check_lease(&self, task: Task, state: &LockState) -> Check {
        let relied_on = self.guard.remaining();
        if self.is_displaced || self.may_have_ended() && relied_on.is_zero() {
            return Ok(());
        }
        self.guard.check().map_err(|error| format!("{task:?} has lost a lock that was not broken: {error}"))?;
        // After a hand-off, the store has the token of the first task.
        let token = Some(self.guard.fencing_token());
        let stored = state.holders().find(|holder| holder.owner.name() == task.owner() && holder.token <= token);
        match stored.map(|holder| holder.remaining) {
            None => Err(format!("the store lacks a lease that {task:?} relies on for {relied_on:.0?}")),
            Some(Some(left)) if left < relied_on => {
                Err(format!("the store keeps a lease for {left:.0?} that {task:?} relies on for {relied_on:.0?}"))
            }
            Some(_) => Ok(()),
        }
    }
}
