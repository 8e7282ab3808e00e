//! Cycles through a client of the third release. A task plays that client: it holds `old`, and writes its edge as that release does.

use tasklock::{
    When,
    backend::{ValueChange, ValueStore as _},
};
use tokio::time::sleep;

use super::{
    Counted, S, edges_key, fails, inside,
    sizes::{body, keys},
};

/// The older client has the option `on_deadlock=fail`, and the highest ID.
async fn older_client(store: &Counted, wants: &'static str) {
    let guard = store.process("old", fails).0.acquire("old").await.unwrap();
    let store = store.store.clone();
    tokio::spawn(async move {
        let _guard = guard;
        for count in 0.. {
            let line = format!("{:032x}\t{count}\tfail\t{wants}\told\n", u128::MAX);
            store.change(&edges_key("old"), &ValueChange::new(When::Always, Some((line, S(11).into())))).await.unwrap();
            sleep(S(1)).await;
        }
    });
}

/// Returns the wanted keys that the older client finds in the value of `held`. It skips each line that does not begin with an ID.
async fn read_by_older_client(store: &Counted, held: &str) -> Vec<String> {
    let text = store.edges(held).await.unwrap_or_default();
    let lines = text.lines().map(|line| line.split('\t').collect::<Vec<_>>());
    let understood = lines.filter(|fields| fields.len() >= 5 && u128::from_str_radix(fields[0], 16).is_ok());
    understood.map(|fields| fields[3].to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn both_versions_see_a_plain_cycle_without_the_board() {
    for held in [1, 500] {
        let store = Counted::default();
        older_client(&store, "k00000").await;
        let (lock, seen) = store.process("new", fails);
        let task = body(&lock, &keys("k", held), &["old".to_owned()]);
        sleep(S(11)).await;
        assert_eq!(seen.count("Deadlock {"), 1, "{held} keys");
        assert_eq!(read_by_older_client(&store, "k00000").await, ["old"]);
        assert!(!task.is_finished(), "the wait of the older client has the highest ID");
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_client_sees_no_edge_with_a_limit() {
    let store = Counted::default();
    older_client(&store, "a").await;
    let (lock, seen) = store.process("new", |builder| builder);
    let _tasks = [
        inside(lock.key("a"), lock.key("old").wait(S(100)).synchronized(async {})),
        inside(lock.key("b").max_hold(S(100)), lock.key("old").synchronized(async {})),
    ];
    sleep(S(11)).await;
    assert_eq!(seen.count("Deadlock {"), 1);
    for held in ["a", "b"] {
        assert!(store.has_edge(held).await && read_by_older_client(&store, held).await.is_empty());
    }
}
