//! The database of the service, and the figures that its rows prove.

use std::{fmt, time::Duration};

use tasklock::postgres::tokio_postgres::{Client, Statement};
use tasklock_tests::servers::postgres::{Postgres, Settings};
use tokio::time::sleep;

/// The number of the clients' accounts. The leader has the account -1.
pub(crate) const ACCOUNTS: u64 = 4;

/// The trigger delays each commit by 100 ms. The `call` of a leader's entry names its term.
const SCHEMA: &str = "
    CREATE TABLE accounts (id int PRIMARY KEY, balance int DEFAULT 0, updates int DEFAULT 0);
    CREATE TABLE entries (
        id serial PRIMARY KEY, account int, amount int, kind text, call text, process bigint,
        written timestamptz DEFAULT clock_timestamp(), committed timestamptz
    );
    CREATE TABLE task_steps (term text, moment timestamptz);
    CREATE TABLE shutdowns (process bigint, began timestamptz);
    CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS '
        BEGIN PERFORM pg_sleep(0.1); UPDATE entries SET committed = clock_timestamp() WHERE id = NEW.id; RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON entries INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()";

/// One snapshot, in which each balance must equal its entries even under traffic. A term lasts from the first to the last moment at
/// which its work, its commits or its task were active.
const FIGURES: &str = "
    WITH totals AS (SELECT account AS id, count(*) AS entries, sum(amount) AS total FROM entries GROUP BY account),
    work AS (
        SELECT call AS term, written AS first, committed AS last, false AS is_task FROM entries WHERE kind = 'leader'
        UNION ALL SELECT term, moment, moment, true FROM task_steps),
    terms AS (SELECT term, min(first) AS first, max(last) AS last, count(DISTINCT is_task) = 2 AS has_both FROM work GROUP BY term),
    transfers AS (
        SELECT process, min(written) AS first, max(written) FILTER (WHERE kind = 'credit') AS credited
        FROM entries WHERE kind IN ('debit', 'credit') GROUP BY call, process)
    SELECT
        (SELECT count(*) FROM entries WHERE kind <> 'leader') AS updates,
        (SELECT coalesce(sum(entries - updates), 0)::bigint FROM accounts JOIN totals USING (id)) AS lost_updates,
        (SELECT count(*) FROM accounts LEFT JOIN totals USING (id) WHERE balance <> coalesce(total, 0)) AS wrong_balances,
        (SELECT count(*) FROM transfers WHERE credited IS NULL) AS half_transfers,
        (SELECT count(*) FROM terms a JOIN terms b ON a.term < b.term AND a.first < b.last AND b.first < a.last) AS overlaps,
        (SELECT count(*) FROM terms WHERE has_both) AS terms,
        (SELECT count(*) FROM shutdowns) AS shutdowns,
        (SELECT count(*) FROM transfers JOIN shutdowns USING (process)
            WHERE first < began AND began < coalesce(credited, 'infinity')) AS transfers_at_shutdown";

const COMMITS_IN_FLIGHT: &str =
    "SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'PgSleep' AND query LIKE 'COMMIT -- ' || $1::text";

/// What has happened in a cell.
pub(crate) struct Figures {
    /// The committed updates of clients.
    pub(crate) updates: i64,
    /// The updates of clients and leaders that another update has overwritten.
    pub(crate) lost_updates: i64,
    /// The accounts whose balance differs from the sum of their entries.
    pub(crate) wrong_balances: i64,
    /// The debits without a credit. Under traffic, these include the transfers in flight.
    pub(crate) half_transfers: i64,
    /// The pairs of terms that were active at the same time.
    pub(crate) overlaps: i64,
    /// The calls that an instance has accepted, and not answered with 200 although their client has stayed.
    pub(crate) failed_calls: i64,
    /// The clients that have disconnected while their commit was in flight.
    pub(crate) departures: i64,
    /// The terms in which both the leader and its task have worked.
    pub(crate) terms: i64,
    /// The calls of `shutdown()` that have returned.
    pub(crate) shutdowns: i64,
    /// The transfers that were between their debit and their credit when their instance called `shutdown()`.
    pub(crate) transfers_at_shutdown: i64,
}

impl Figures {
    pub(crate) fn is_safe(&self) -> bool {
        [self.lost_updates, self.wrong_balances, self.half_transfers, self.overlaps] == [0; 4]
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Figures { updates, lost_updates, wrong_balances, half_transfers, overlaps, failed_calls, .. } = self;
        let Figures { departures, terms, shutdowns, transfers_at_shutdown, .. } = self;
        write!(
            f,
            "{updates} updates, {lost_updates} lost, {wrong_balances} wrong balances, {half_transfers} half transfers, \
             {overlaps} overlaps, {failed_calls} failed calls; {departures} departures, {terms} terms, \
             {shutdowns} shutdowns during {transfers_at_shutdown} transfers"
        )
    }
}

/// A PostgreSQL server apart from the store. It does not wait for the disk, so that only the trigger makes a commit slow.
pub(crate) struct Ledger {
    pub(crate) server: Postgres,
    client: Client,
    commits_in_flight: Statement,
}

impl Ledger {
    pub(crate) async fn start() -> Self {
        let configuration = ["fsync = off", "autovacuum = off", "jit = off"].map(str::to_owned).into();
        let server = Postgres::start(Settings { configuration, ..Settings::default() });
        server.admin(&format!("{SCHEMA}; INSERT INTO accounts SELECT generate_series(-1, {ACCOUNTS} - 1)")).await;
        let client = server.client().await;
        let commits_in_flight = client.prepare(COMMITS_IN_FLIGHT).await.expect("a statement");
        Ledger { server, client, commits_in_flight }
    }

    /// Whether a commit is in flight whose kind and call match this pattern of `LIKE`.
    pub(crate) async fn is_committing(&self, pattern: &str) -> bool {
        !self.client.query(&self.commits_in_flight, &[&pattern]).await.expect("the sessions").is_empty()
    }

    /// Waits for such a commit. `eventually` would miss it, because its pauses grow as long as a commit.
    pub(crate) async fn until_committing(&self, pattern: &str) {
        while !self.is_committing(pattern).await {
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Combines the ledger's figures with the two that only the clients know.
    pub(crate) async fn figures(&self, failed_calls: i64, departures: i64) -> Figures {
        let row = self.client.query_one(FIGURES, &[]).await.expect("the figures");
        Figures {
            updates: row.get("updates"),
            lost_updates: row.get("lost_updates"),
            wrong_balances: row.get("wrong_balances"),
            half_transfers: row.get("half_transfers"),
            overlaps: row.get("overlaps"),
            failed_calls,
            departures,
            terms: row.get("terms"),
            shutdowns: row.get("shutdowns"),
            transfers_at_shutdown: row.get("transfers_at_shutdown"),
        }
    }
}
