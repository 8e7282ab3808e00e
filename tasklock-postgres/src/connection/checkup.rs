//! Finds server settings that would break a guarantee, for `doctor`. The checks read only data that every role may
//! read.

use tasklock_core::backend::{Advice, Findings, StepResult};

use crate::{
    layout::schema,
    protocol::{pool::Pool, statement::single},
};

/// The SQL fragment that selects physical replicas. It excludes logical replicas, whose sessions have a database, and
/// `pg_basebackup` and `pg_receivewal`, which only copy files.
const REPLICAS: &str = "pg_stat_replication r JOIN pg_stat_activity a USING (pid) \
    WHERE a.datid IS NULL AND r.application_name NOT IN ('pg_basebackup', 'pg_receivewal')";
const IS_SYNCHRONOUS: &str = "current_setting('synchronous_standby_names') <> ''";
/// From this revision on, a grant waits for synchronous standbys at every setting.
const STANDBY_WAIT_REVISION: u32 = 3;

/// Checks this server. `polling` says why waiters poll.
pub(crate) async fn findings(pool: &dyn Pool, polling: Option<Advice>) -> StepResult<Findings> {
    let revision = schema::installed(pool).await?.unwrap_or_default();
    let mut findings = Findings::default();
    for check in checks(revision) {
        let advice = run(pool, check, &mut findings).await?;
        findings.advice.extend(advice);
    }
    // If the notification queue is full, report that instead of `polling`, because it explains better why waiters poll.
    let full_queue = run(pool, notification_queue_check(), &mut findings).await?;
    findings.advice.extend(full_queue.or(polling));
    let hidden = format!("SELECT 1 FROM {REPLICAS} AND {IS_SYNCHRONOUS} AND r.sync_state IS NULL LIMIT 1");
    if select(pool, &hidden).await.is_ok_and(|found| found.is_some()) {
        findings.skip("whether each replica is synchronous", "the role pg_monitor");
    }
    Ok(findings)
}

/// Returns the advice of one check, or notes in `findings` that it could not run.
async fn run(pool: &dyn Pool, (subject, query, advise): Check, findings: &mut Findings) -> StepResult<Option<Advice>> {
    match select(pool, &query).await {
        Ok(found) => Ok(found.as_deref().map(advise)),
        Err(error) if error.is_retryable() => Err(error),
        // An administrator has revoked the privilege.
        Err(error) => {
            findings.skip(subject, format!("a right that every role has by default ({error})"));
            Ok(None)
        }
    }
}

async fn select(pool: &dyn Pool, query: &str) -> StepResult<Option<String>> {
    single(pool.query(&format!("SELECT ({query})")).await?)
}

/// The subject, a query that returns one text if something is wrong, and the advice for this text.
type Check = (&'static str, String, fn(&str) -> Advice);

fn checks(revision: u32) -> [Check; 8] {
    let of_the_schema = "pg_class WHERE relnamespace = 'tasklock'::regnamespace";
    [
        // Neon keeps its log on other machines.
        (
            "fsync",
            "SELECT 1 WHERE current_setting('fsync') = 'off' AND current_setting('neon.timeline_id', true) IS NULL".into(),
            |_| {
                Advice::new(
                    "fsync off",
                    "turn fsync on, with `ALTER SYSTEM SET fsync = on` or in your provider's settings: after a crash of the \
                     machine, two tasks could have a lock",
                )
            },
        ),
        // Only members of `pg_monitor` see the state of a replica.
        (
            "asynchronous replicas",
            format!(
                "SELECT string_agg(DISTINCT r.application_name, ', ') FROM {REPLICAS} \
                 AND (NOT {IS_SYNCHRONOUS} OR r.sync_state = 'async')"
            ),
            |names| {
                Advice::new(
                    format!("an asynchronous replica: {names}"),
                    "a failover to this replica can lose leases, values and tickets. The quarantine of revision 8 prevents two \
                     holders only if the old primary has stopped, and had no synchronous standby. Never promote this replica, or \
                     execute `ALTER SYSTEM SET synchronous_standby_names = '*'`. On a hosted server, choose the synchronous kind \
                     of high availability",
                )
            },
        ),
        (
            "synchronous standbys",
            format!(
                "SELECT current_setting('synchronous_standby_names') WHERE {IS_SYNCHRONOUS} \
                 AND NOT EXISTS (SELECT FROM pg_stat_replication)"
            ),
            |names| {
                Advice::new(
                    format!("synchronous_standby_names {names}, and no standby is connected"),
                    "start the standby, or execute `ALTER SYSTEM RESET synchronous_standby_names`: each grant waits for a standby",
                )
            },
        ),
        (
            "synchronous_commit",
            format!(
                "SELECT quote_ident(current_user) WHERE {revision} < {STANDBY_WAIT_REVISION} AND {IS_SYNCHRONOUS} \
                 AND current_setting('synchronous_commit') = 'local'"
            ),
            |role| {
                Advice::new(
                    "synchronous_commit local",
                    format!(
                        "run `tasklock schema --apply`, or execute `ALTER ROLE {role} SET synchronous_commit = on`: after a \
                         failover, two tasks could have a lock"
                    ),
                )
            },
        ),
        (
            "the rights on the functions",
            "SELECT string_agg('tasklock.' || proname, ', ' ORDER BY proname) || ' TO ' || quote_ident(current_user) FROM pg_proc \
             WHERE pronamespace = 'tasklock'::regnamespace AND prosecdef AND proname <> 'check' \
             AND NOT has_function_privilege(oid, 'EXECUTE')"
                .into(),
            |grant| {
                Advice::new(
                    "the role may not execute all functions of tasklock",
                    format!("execute `GRANT EXECUTE ON FUNCTION {grant}` as the owner of the schema"),
                )
            },
        ),
        (
            "unlogged tables",
            format!(
                "SELECT string_agg(format('ALTER %s tasklock.%I SET LOGGED', \
                 CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, relname), '; ') \
                 FROM {of_the_schema} AND relkind IN ('r', 'S') AND relpersistence = 'u'"
            ),
            |statements| {
                Advice::new(
                    "a table of tasklock is unlogged",
                    format!("execute `{statements}`: after a crash or a failover, two tasks could have a lock"),
                )
            },
        ),
        (
            "the cache of the tokens",
            format!("SELECT seqcache FROM pg_sequence WHERE seqcache > 1 AND seqrelid IN (SELECT oid FROM {of_the_schema})"),
            |cache| {
                Advice::new(
                    format!("the sequence of the fencing tokens has CACHE {cache}"),
                    "execute `ALTER SEQUENCE tasklock.token CACHE 1`: a later holder can get a lower token",
                )
            },
        ),
        (
            "autovacuum",
            "SELECT 1 WHERE current_setting('autovacuum') = 'off' OR current_setting('track_counts') = 'off'".into(), |_| {
            Advice::new(
                "autovacuum off",
                "turn autovacuum and track_counts on, with `ALTER SYSTEM` or in your provider's settings: the table of locks \
                 grows without end",
            )
        }),
    ]
}

fn notification_queue_check() -> Check {
    let query = "SELECT floor(100 * usage) FROM pg_notification_queue_usage() usage WHERE usage >= 0.5";
    ("the queue of notifications", query.into(), |percent| {
        Advice::new(
            format!("the queue of notifications is {percent} % full"),
            "end the long transaction of a session that listens, with `SELECT pg_terminate_backend(pid)`; the server's log \
             names it: from 90 % on, waiters poll",
        )
    })
}
