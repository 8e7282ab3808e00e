//! The service on PostgreSQL, under a flood of requests.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    thread,
};

use tasklock_tests::servers::{PATIENCE, postgres::own_server};

use crate::service::{Answer, Service};

/// Each thread has this many requests open. Together they stay below the usual limit of 1024 files.
const THREADS_AND_REQUESTS: (usize, usize) = (8, 100);

#[tokio::test]
async fn a_long_request_keeps_its_lock_through_a_flood() {
    let server = own_server().await;
    // The store then does at most 50 commits a second on each connection.
    server.reconfigure(&["commit_delay = 20000", "commit_siblings = 0"], &[]);
    let service = Service::on(Some(&format!("{}?ttl=6s&connections=2", server.plain_url())));
    let mut long = service.open("POST", "/teamspaces/acme/index/800");
    // Each of its pages waits behind the flood.
    long.set_read_timeout(Some(5 * PATIENCE)).expect("a timeout");
    service.until_status("/teamspaces/acme", "held");
    let (is_over, next, served) = (AtomicBool::new(false), AtomicUsize::new(0), AtomicUsize::new(0));
    let flood = || {
        while !is_over.load(SeqCst) {
            let open = |_| service.open("POST", &format!("/teamspaces/team{}/index/1", next.fetch_add(1, SeqCst)));
            for mut request in (0..THREADS_AND_REQUESTS.1).map(open).collect::<Vec<_>>() {
                let answer = Answer::read(&mut request);
                assert!(answer.status == 200 || answer.body == "unavailable", "a free key looks held: {answer:?}");
                served.fetch_add(usize::from(answer.status == 200), SeqCst);
            }
        }
    };
    let answer = thread::scope(|scope| {
        (0..THREADS_AND_REQUESTS.0).for_each(|_| drop(scope.spawn(flood)));
        let answer = scope.spawn(|| Answer::read(&mut long)).join();
        is_over.store(true, SeqCst);
        answer.expect("an answer")
    });
    assert_eq!((answer.status, answer.body.as_str()), (200, "800 pages of acme indexed\n"));
    assert!(served.into_inner() > 0, "no request of the flood was served");
    assert!(service.get("/metrics").body.contains("tasklock_acquire_queued{backend=\"postgres\"} 0"));
}
