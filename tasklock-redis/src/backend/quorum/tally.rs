//! Counts the answers of the nodes, and decides what they mean.

use std::{collections::HashMap, sync::Arc, time::Duration};

use tasklock_core::{
    FencingToken,
    backend::{Applied, BackendError, Busy, ReleaseReply, RenewReply, StepResult, Validity},
    inspect::Holder,
};

use crate::{
    layout::records::Record,
    protocol::quorum::{NodeAnswer, NodeStep, VoteState},
};

/// The longest backoff after a split vote, in milliseconds. The backoffs are random. Otherwise, the clients would split the
/// votes again.
const SPLIT_VOTE_BACKOFF: u64 = 25;

/// Votes younger than this that lack a majority count as a split vote, because their client may be about to withdraw
/// them.
const FRESH: Duration = Duration::from_millis(100);

/// The answers to one step, by node.
#[derive(Debug)]
pub(super) struct Tally {
    majority: usize,
    answers: Vec<Option<StepResult<NodeAnswer>>>,
}

/// The outcome of a request for votes.
#[derive(Debug)]
pub(super) enum Verdict {
    Won,
    /// A higher ballot may win.
    TooLow,
    Busy(Busy),
    Failed(BackendError),
}

impl Tally {
    pub(super) fn new(nodes: usize) -> Self {
        Tally { majority: majority(nodes), answers: vec![None; nodes] }
    }

    pub(super) fn note(&mut self, node: usize, answer: StepResult<NodeAnswer>) {
        self.answers[node] = Some(answer);
    }

    /// Returns whether a majority has answered yes.
    pub(super) fn has_majority(&self) -> bool {
        self.yes() >= self.majority
    }

    /// Returns whether a majority takes part in the vote.
    pub(super) fn has_voting_majority(&self) -> bool {
        self.voting() >= self.majority
    }

    /// Returns whether further answers cannot change the verdict.
    pub(super) fn is_decided(&self) -> bool {
        let missing = self.missing();
        let voting = self.voting();
        let cannot_win = self.yes() + missing < self.majority;
        self.has_majority() || cannot_win && (voting >= self.majority || voting + missing < self.majority)
    }

    /// Returns the outcome of a request for votes, if no further answers arrive.
    pub(super) fn verdict(&self, ballot: u64) -> Verdict {
        if self.has_majority() {
            return Verdict::Won;
        }
        let taken: Vec<&VoteState> = self.states().filter(|state| state.is_taken()).collect();
        let is_too_low = self.states().count() > taken.len();
        let possible_votes = self.answers.len() - taken.len() - self.count(is_silent);
        if is_too_low && possible_votes >= self.majority {
            return Verdict::TooLow;
        }
        if !self.has_voting_majority() {
            return Verdict::Failed(self.outage());
        }
        Verdict::Busy(self.busy(&taken, ballot))
    }

    /// Returns the highest counter of any node.
    pub(super) fn highest_counter(&self) -> u64 {
        self.states().map(|state| state.counter).max().unwrap_or(0)
    }

    /// Returns the nodes that have voted for this ballot, or may still do so.
    pub(super) fn may_have_voted(&self) -> Vec<usize> {
        self.nodes(|answer| match answer {
            None | Some(Ok(NodeAnswer::Yes)) => true,
            Some(Ok(_)) => false,
            Some(Err(error)) => error.applied() == Applied::Unknown,
        })
    }

    /// Returns whether further answers cannot change the outcome of a renewal.
    pub(super) fn is_renewal_decided(&self) -> bool {
        self.has_majority() || self.without_vote() >= self.majority
    }

    /// Returns the outcome of a renewal. If it is unknown, the holder relies on its deadline.
    pub(super) fn renewal(&self, validity: Validity, token: FencingToken) -> StepResult<RenewReply> {
        if self.has_majority() {
            return Ok(RenewReply::held(validity, Some(token)));
        }
        if self.without_vote() >= self.majority {
            return Ok(RenewReply::NotHeld);
        }
        Err(self.outage())
    }

    /// Returns the nodes whose vote is free, each with its counter. After a renewal, they should vote for the holder
    /// again.
    pub(super) fn free_nodes(&self) -> Vec<(usize, u64)> {
        let free = |(node, answer): (usize, &Option<_>)| match answer {
            Some(Ok(NodeAnswer::State(state))) if state.record.is_empty() => Some((node, state.counter)),
            _ => None,
        };
        self.answers.iter().enumerate().filter_map(free).collect()
    }

    /// Returns whether the answers to an inspection show a majority for the lease ID and the ballot of this step.
    pub(super) fn shows_majority_for(&self, step: &NodeStep) -> bool {
        let candidate = step.lease_id.map(|lease_id| format!("{lease_id} {}", step.ballot));
        let is_vote = |state: &&VoteState| candidate.is_some() && state.candidate() == candidate.as_deref();
        self.states().filter(is_vote).count() >= self.majority
    }

    /// Returns whether further answers cannot change the outcome of a release. Either a majority has released its
    /// votes, or a majority had no votes.
    pub(super) fn is_release_decided(&self) -> bool {
        self.has_majority() || self.no() >= self.majority
    }

    /// Returns the outcome of a release. It is `Released` if a majority may have had votes.
    pub(super) fn release(&self) -> StepResult<ReleaseReply> {
        let released = self.yes();
        let free = self.no();
        let quarantined = self.quarantined();
        if released + free + quarantined < self.majority {
            return Err(self.outage());
        }
        let may_have_held = released + quarantined > 0 && self.answers.len() - free >= self.majority;
        Ok(if may_have_held { ReleaseReply::Released } else { ReleaseReply::NotHeld })
    }

    /// Returns the outcome of a revocation: whether it has ended a lease.
    pub(super) fn revocation(&self) -> StepResult<bool> {
        Ok(self.release()? == ReleaseReply::Released && self.yes() > 0)
    }

    /// Returns whether further answers cannot change the holder.
    pub(super) fn is_holder_decided(&self) -> bool {
        let most = self.most_votes().len();
        let states = self.states().count();
        most >= self.majority || states >= self.majority && most + self.missing() < self.majority
    }

    /// Returns the holder, if there is one.
    pub(super) fn holder(&self) -> StepResult<Option<Holder>> {
        let votes = self.most_votes();
        if votes.len() >= self.majority {
            return Ok(holder(&votes, self.majority));
        }
        if self.states().count() < self.majority { Err(self.outage()) } else { Ok(None) }
    }

    /// Returns whether a majority has answered.
    pub(super) fn is_available(&self) -> bool {
        self.count(Result::is_ok) >= self.majority
    }

    /// Fails unless a majority has answered.
    pub(super) fn availability(&self) -> StepResult<()> {
        if self.is_available() { Ok(()) } else { Err(self.outage()) }
    }

    /// Returns the holder, and when to try again. `taken` has the states that are [taken](VoteState::is_taken).
    fn busy(&self, taken: &[&VoteState], ballot: u64) -> Busy {
        let most = self.most_votes();
        let holder = holder(&most, most.len()).map(Arc::new);
        let is_fresh = holder.as_ref().and_then(|holder| holder.held).is_some_and(|held| held < FRESH);
        let reserved = taken.iter().filter(|state| state.record.is_empty()).count();
        let largest = most.len().max(reserved);
        let unknown = self.answers.len() - self.voting();
        // Either no client can have a majority, or the votes of a minority are fresh.
        let is_split = largest + unknown < self.majority || largest < self.majority && is_fresh;
        if is_split {
            // The client with the most votes tries again first.
            let backoff = random_backoff(ballot) / if self.yes() >= most.len() { 5 } else { 1 };
            return Busy::new(holder, Some(backoff));
        }
        // How many of the taken votes must expire before this client can win.
        let needed = self.majority - (self.voting() - taken.len()).min(self.majority);
        let mut left: Vec<Duration> = taken.iter().map(|state| state.left).collect();
        left.sort_unstable();
        let free_in = left.get(needed.max(1) - 1).or(left.last()).copied();
        Busy::new(holder, free_in.map(|left| left + Duration::from_millis(1)))
    }

    /// Returns the votes for the lease that has the most votes.
    fn most_votes(&self) -> Vec<&VoteState> {
        let mut candidates: HashMap<&str, Vec<&VoteState>> = HashMap::new();
        for state in self.states() {
            if let Some(candidate) = state.candidate() {
                candidates.entry(candidate).or_default().push(state);
            }
        }
        candidates.into_values().max_by_key(Vec::len).unwrap_or_default()
    }

    /// Returns the error for an outage: too few nodes vote, so nobody knows who has the lock.
    fn outage(&self) -> BackendError {
        let mut failures = Vec::new();
        let mut quarantine = None;
        for answer in self.answers.iter().flatten() {
            match answer {
                Err(error) => failures.push(error),
                Ok(NodeAnswer::Quarantined(left)) => quarantine = quarantine.max(Some(*left)),
                Ok(_) => {}
            }
        }
        let nodes = self.answers.len();
        let majority = self.majority;
        let voting = self.count(|answer| !is_silent(answer));
        let mut text = format!("redis quorum: {voting} of {nodes} servers vote, and {majority} are needed");
        if let Some(left) = quarantine {
            text.push_str(&format!(
                "; {} are new or restarted, may have lost votes, and vote again in {left:.0?} (if no client has ever used \
                 them, call `QuorumConfig::found` once)",
                self.quarantined()
            ));
        }
        if let Some(error) = failures.first() {
            text.push_str(&format!("; {} failed: {error}", failures.len()));
        }
        // Mention missing answers only if they mattered. If the other nodes decided the outcome, the rest had no time
        // to answer.
        if self.missing() > 0 && voting + self.missing() >= majority {
            text.push_str(&format!("; {} did not answer in time", self.missing()));
        }
        let hopeless = failures.iter().filter(|error| !error.is_retryable()).count();
        if hopeless > nodes - majority {
            return BackendError::fatal(text);
        }
        let is_unknown = self.missing() > 0 || failures.iter().any(|error| error.applied() == Applied::Unknown);
        if is_unknown { BackendError::unknown(text) } else { BackendError::transient(text) }
    }

    fn yes(&self) -> usize {
        self.count(|answer| matches!(answer, Ok(NodeAnswer::Yes)))
    }

    fn no(&self) -> usize {
        self.count(|answer| matches!(answer, Ok(NodeAnswer::No)))
    }

    /// Returns how many nodes take part in the vote: they voted for this client, or reported the state of their vote.
    fn voting(&self) -> usize {
        self.yes() + self.states().count()
    }

    /// Returns the number of nodes that do not vote for this lease. They may vote for another one.
    fn without_vote(&self) -> usize {
        self.no() + self.states().count()
    }

    /// Returns the number of nodes that may have lost a vote.
    fn quarantined(&self) -> usize {
        self.count(|answer| matches!(answer, Ok(NodeAnswer::Quarantined(_))))
    }

    fn missing(&self) -> usize {
        self.answers.iter().filter(|answer| answer.is_none()).count()
    }

    fn states(&self) -> impl Iterator<Item = &VoteState> {
        self.answers.iter().flatten().filter_map(|answer| match answer {
            Ok(NodeAnswer::State(state)) => Some(state),
            _ => None,
        })
    }

    fn count(&self, is_counted: impl Fn(&StepResult<NodeAnswer>) -> bool) -> usize {
        self.answers.iter().flatten().filter(|answer| is_counted(answer)).count()
    }

    /// Returns the indices of the nodes whose answer matches `predicate`.
    fn nodes(&self, predicate: impl Fn(&Option<StepResult<NodeAnswer>>) -> bool) -> Vec<usize> {
        (0..self.answers.len()).filter(|node| predicate(&self.answers[*node])).collect()
    }
}

/// Returns the smallest number that is more than half of the nodes.
pub(super) const fn majority(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// Returns a pseudo-random backoff after a split vote, derived from the ballot.
pub(super) fn random_backoff(ballot: u64) -> Duration {
    let random = ballot.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    Duration::from_millis(1 + random % SPLIT_VOTE_BACKOFF)
}

/// Returns whether the node takes no part in the vote, because its call failed or it is in quarantine.
fn is_silent(answer: &StepResult<NodeAnswer>) -> bool {
    matches!(answer, Err(_) | Ok(NodeAnswer::Quarantined(_)))
}

/// Returns the holder with these votes. Its lease ends when fewer than `needed` votes are left.
fn holder(votes: &[&VoteState], needed: usize) -> Option<Holder> {
    let mut votes = votes.to_vec();
    votes.sort_by_key(|vote| vote.left);
    let vote = votes.get(votes.len().checked_sub(needed)?)?;
    Some(Record::without_lease(&vote.record)?.holder(vote.now, Some(vote.left)))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const HELD: &str = "aa 9 1000 1 host app me";

    fn held(by: &str, left: u64) -> StepResult<NodeAnswer> {
        let record = by.to_owned();
        let left = Duration::from_millis(left);
        Ok(NodeAnswer::State(VoteState { counter: 9, record, left, now: 2_000 }))
    }

    fn low(counter: u64) -> StepResult<NodeAnswer> {
        Ok(NodeAnswer::State(VoteState { counter, record: String::new(), left: Duration::ZERO, now: 2_000 }))
    }

    fn down() -> StepResult<NodeAnswer> {
        Err(BackendError::transient("down"))
    }

    fn tally(answers: impl IntoIterator<Item = StepResult<NodeAnswer>>) -> Tally {
        let mut tally = Tally::new(5);
        answers.into_iter().enumerate().for_each(|(node, answer)| tally.note(node, answer));
        tally
    }

    fn yes() -> StepResult<NodeAnswer> {
        Ok(NodeAnswer::Yes)
    }

    fn quarantined() -> StepResult<NodeAnswer> {
        Ok(NodeAnswer::Quarantined(Duration::from_secs(7)))
    }

    #[test]
    fn a_majority_wins_and_is_not_exceeded() {
        let three = tally([yes(), down(), yes(), yes()]);
        assert!(three.is_decided() && matches!(three.verdict(1), Verdict::Won));
        assert!(!tally([yes(), yes()]).is_decided());
        assert_eq!(three.may_have_voted(), [0, 2, 3, 4], "a node that has not answered may have voted");
    }

    /// A higher ballot would not help, and the votes are not split.
    #[test]
    fn a_client_waits_while_the_vote_is_reserved_for_another_one() {
        let reserved = |left| held("", left);
        let tally = tally([reserved(300), reserved(310), reserved(290), low(8), yes()]);
        let Verdict::Busy(busy) = tally.verdict(1) else { panic!("{tally:?}") };
        assert!(busy.holder.is_none());
        assert_eq!(busy.retry_in, Some(Duration::from_millis(291)));
    }

    #[test]
    fn an_outage_is_no_contention() {
        for answers in [
            [down(), down(), down(), yes(), yes()],
            [down(), down(), down(), held(HELD, 5), held(HELD, 5)],
            [quarantined(), quarantined(), quarantined(), yes(), held(HELD, 5)],
            [quarantined(), down(), quarantined(), low(8), yes()],
        ] {
            let tally = tally(answers);
            assert!(tally.is_decided());
            let Verdict::Failed(error) = tally.verdict(1) else { panic!("{tally:?}") };
            assert!(error.is_retryable(), "{error}");
        }
        let refused = || Err(BackendError::fatal("NOPERM"));
        let Verdict::Failed(error) = tally([refused(), refused(), refused()]).verdict(1) else { panic!("no failure") };
        assert!(!error.is_retryable());
        assert!(tally([down(), down(), down()]).is_decided(), "three are down, and two cannot help");
        assert!(!tally([down(), down(), held(HELD, 5)]).is_decided(), "an outage or contention");
    }

    #[test]
    fn the_tally_reports_the_holder_and_its_remaining_time() {
        let tally = tally([held(HELD, 500), held(HELD, 300), held(HELD, 100), yes(), down()]);
        assert!(tally.is_decided());
        let Verdict::Busy(busy) = tally.verdict(1) else { panic!("{tally:?}") };
        assert_eq!(busy.retry_in, Some(Duration::from_millis(301)), "two more are needed");
        assert_eq!(busy.holder.unwrap().token, Some(FencingToken::new(9)));
        assert_eq!(tally.may_have_voted(), [3]);
        let seen = super::Tally { majority: 3, answers: tally.answers.clone() }.holder().unwrap().unwrap();
        assert_eq!(
            seen.remaining,
            Some(Duration::from_millis(100)),
            "without the third vote, the holder has no majority"
        );
    }

    #[test]
    fn after_a_split_vote_the_backoff_is_short() {
        let tally = tally([held(HELD, 60_000), held(HELD, 60_000), held("bb 8 1 n", 60_000), yes(), yes()]);
        let Verdict::Busy(busy) = tally.verdict(7) else { panic!("{tally:?}") };
        assert!(busy.retry_in.unwrap() <= Duration::from_millis(1 + SPLIT_VOTE_BACKOFF));
    }

    /// While some nodes are down, a split vote looks like a lease. But its votes are withdrawn soon.
    #[test]
    fn a_fresh_minority_counts_as_a_split_vote() {
        let retry_in = |record: &str| match tally([held(record, 60_000), yes(), yes(), down(), down()]).verdict(7) {
            Verdict::Busy(busy) => busy.retry_in.unwrap(),
            other => panic!("{other:?}"),
        };
        assert!(retry_in("aa 9 1950 1 host app me") <= Duration::from_millis(1 + SPLIT_VOTE_BACKOFF));
        assert_eq!(retry_in(HELD), Duration::from_millis(60_001));
    }

    #[test]
    fn a_ballot_that_is_too_low_is_raised_if_that_can_help() {
        let raised = tally([yes(), low(12), low(15), held(HELD, 5), down()]);
        assert!(raised.is_decided() && matches!(raised.verdict(1), Verdict::TooLow));
        assert_eq!(raised.highest_counter(), 15);
        assert_matches!(tally([low(12), held(HELD, 5), held(HELD, 5), held(HELD, 5)]).verdict(1), Verdict::Busy(_));
    }

    /// A node that does not answer may still have its vote.
    #[test]
    fn a_lease_is_lost_if_another_client_could_have_a_majority() {
        let until = Validity::Session;
        let token = FencingToken::new(9);
        let outcome = |answers: [StepResult<NodeAnswer>; 5]| tally(answers).renewal(until, token);
        assert_matches!(outcome([yes(), yes(), yes(), low(99), down()]), Ok(RenewReply::Held { .. }));
        assert_matches!(outcome([yes(), yes(), low(99), held(HELD, 5), low(99)]), Ok(RenewReply::NotHeld));
        assert!(outcome([yes(), yes(), quarantined(), low(99), low(99)]).is_err(), "the restarted node does not vote");
        assert!(outcome([yes(), yes(), down(), low(99), low(99)]).is_err(), "a node that is down may still have voted");
        assert_eq!(tally([yes(), yes(), yes(), low(99), held(HELD, 5)]).free_nodes(), [(3, 99)]);
    }

    #[test]
    fn a_release_reports_whether_there_was_a_lease() {
        let no = || Ok(NodeAnswer::No);
        let outcome = |answers: [StepResult<NodeAnswer>; 5]| tally(answers).release();
        assert_matches!(outcome([yes(), yes(), yes(), no(), down()]), Ok(ReleaseReply::Released));
        assert_matches!(
            outcome([yes(), yes(), down(), no(), no()]),
            Ok(ReleaseReply::Released),
            "one vote may have ended"
        );
        assert_matches!(outcome([yes(), yes(), no(), no(), no()]), Ok(ReleaseReply::NotHeld));
        assert_matches!(outcome([no(), no(), no(), down(), down()]), Ok(ReleaseReply::NotHeld));
        assert!(outcome([yes(), yes(), down(), down(), down()]).is_err());
        assert_matches!(
            outcome([yes(), quarantined(), quarantined(), no(), no()]),
            Ok(ReleaseReply::Released),
            "two may have ended"
        );
        assert_matches!(
            outcome([quarantined(), quarantined(), quarantined(), down(), down()]),
            Ok(ReleaseReply::Released)
        );
        assert_matches!(outcome([yes(), quarantined(), no(), no(), no()]), Ok(ReleaseReply::NotHeld));
    }
}
