//! The stamp of a parked lock. Each attempt comes from a new process.

use std::{assert_matches, time::Duration};

use tasklock_core::{LockError, Locker, Ticket};
use tokio::time::sleep;

use crate::{
    clocks::Clocks,
    table::{KEY, Table, address, seconds},
};

const PARKED_FOR: Duration = Duration::from_secs(3600);
/// The margin, and the resolution of both clocks.
const SLACK: Duration = Duration::from_secs(8);

fn process(table: &Table, clocks: Clocks) -> Locker {
    Locker::builder(table.process(clocks)).prefix("").build().unwrap()
}

async fn park(table: &Table, clocks: Clocks) -> Ticket {
    let ticket = Ticket::new(PARKED_FOR).unwrap();
    let guard = process(table, clocks).acquire(KEY).await.unwrap();
    // The time of the acquisition would be too early for the stamp.
    sleep(seconds(9)).await;
    guard.park(&ticket, "").await.unwrap();
    ticket
}

async fn is_free(table: &Table, clocks: Clocks) -> bool {
    process(table, clocks).acquire_if_free(KEY).await.unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn a_new_process_ends_an_abandoned_ticket_at_once() {
    let table = Table::new();
    let ticket = park(&table, Clocks::RIGHT).await;
    sleep(PARKED_FOR / 2).await;
    process(&table, Clocks::RIGHT).ticket(KEY, &ticket).renew().await.unwrap();
    sleep(PARKED_FOR).await;
    assert!(!is_free(&table, Clocks::RIGHT).await);
    sleep(SLACK).await;
    let renewed = process(&table, Clocks::RIGHT).ticket(KEY, &ticket).renew().await;
    assert_matches!(renewed, Err(LockError::TicketEnded { .. }));
    assert!(is_free(&table, Clocks::RIGHT).await);
}

#[tokio::test(start_paused = true)]
async fn one_wrong_clock_ends_no_ticket() {
    let right = Clocks::RIGHT;
    for (parker, taker) in [
        (Clocks { client: -7_200, ..right }, right),
        (Clocks { date: Some(-7_200), ..right }, right),
        (Clocks { date: None, ..right }, right),
        (right, Clocks { client: 7_200, ..right }),
        (right, Clocks { date: Some(7_200), ..right }),
    ] {
        let table = Table::new();
        park(&table, parker).await;
        sleep(PARKED_FOR - seconds(1)).await;
        assert!(!is_free(&table, taker).await, "{parker:?} {taker:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_renewals_of_a_resumed_lock_raise_its_stamp() {
    let table = Table::new();
    let ticket = park(&table, Clocks::RIGHT).await;
    let guard = process(&table, Clocks::RIGHT).ticket(KEY, &ticket).resume().await.unwrap();
    sleep(seconds(100)).await;
    assert!(!is_free(&table, Clocks::RIGHT).await && guard.is_held());
}

/// Such a ticket has a note instead of a stamp. A later write of its holder makes the note void.
#[tokio::test(start_paused = true)]
async fn a_stored_ticket_without_a_stamp_ends_by_its_note() {
    for (heartbeat, ends) in [("hb", true), ("hb + :one", false)] {
        let table = Table::new();
        park(&table, Clocks::RIGHT).await;
        let item = table.item();
        let holder = &item["holder"]["M"];
        let mut write = address();
        write["UpdateExpression"] =
            format!("SET holder.nt = :note, hb = {heartbeat} REMOVE holder.st, holder.wt").into();
        write["ExpressionAttributeValues"] =
            serde_json::json!({":note": {"M": {"b": item["hb"], "s": holder["st"], "c": holder["wt"]}}});
        if !ends {
            write["ExpressionAttributeValues"][":one"] = serde_json::json!({"N": "1"});
        }
        table.write(write).unwrap();
        sleep(PARKED_FOR - seconds(1)).await;
        assert!(!is_free(&table, Clocks::RIGHT).await);
        sleep(SLACK + seconds(1)).await;
        assert_eq!(is_free(&table, Clocks::RIGHT).await, ends);
    }
}
