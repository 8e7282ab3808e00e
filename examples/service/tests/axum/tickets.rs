//! The handler and the worker of `docs/tickets.md` meet faults: each accepted job is done once, and its lock ends.

#![allow(clippy::unwrap_used)]

use std::{
    fs,
    io::Read as _,
    net::{Shutdown, TcpStream},
    process::Command,
};

use tasklock::Locker;
use tasklock_tests::{
    eventually,
    servers::{Folder, Proxy, RedisServer},
    soon,
};

use super::service::{Service, program};

const IMPORT: &str = "/docs/7/import";
const KEY: &str = "doc=7";

/// A store, and the folder with the queue and the database.
struct Site {
    server: RedisServer,
    jobs: Folder,
}

impl Site {
    fn new() -> Self {
        Site { server: RedisServer::durable(), jobs: Folder::new() }
    }

    fn instance(&self, ttl: &str) -> Service {
        self.instance_at(self.server.port(), ttl)
    }

    fn instance_at(&self, port: u16, ttl: &str) -> Service {
        let url = format!("redis://127.0.0.1:{port}?timeout=30s&ttl={ttl}");
        Service::of_command(Command::new(program("tickets")).env("TASKLOCK_URL", url).env("JOBS", self.jobs.path()))
    }

    /// Returns an instance in the middle of an import.
    async fn importing(&self, ttl: &str) -> Service {
        self.begin("import-hangs");
        let instance = self.instance(ttl);
        assert_eq!(instance.post(IMPORT).status, 202);
        self.until_logged("import 7", 1).await;
        instance
    }

    fn begin(&self, fault: &str) {
        fs::write(self.jobs.file(fault), "").unwrap();
    }

    fn end(&self, fault: &str) {
        fs::remove_file(self.jobs.file(fault)).unwrap();
    }

    fn logged(&self, text: &str) -> usize {
        fs::read_to_string(self.jobs.file("log")).unwrap_or_default().matches(text).count()
    }

    async fn until_logged(&self, text: &str, count: usize) {
        eventually(text, async || self.logged(text) >= count).await;
    }

    async fn locker(&self) -> Locker {
        tasklock::connect(self.server.url()).await.unwrap()
    }

    async fn assert_done_once(&self) {
        self.until_logged("done 7", 1).await;
        eventually("the queue is empty", async || fs::read_dir(self.jobs.file("queue")).unwrap().count() == 0).await;
        let lock = self.locker().await;
        eventually("the lock is free", async || lock.inspect(KEY).await.unwrap().holder.is_none()).await;
        assert_eq!(self.logged("done 7"), 1);
    }
}

/// Returns when the server has dropped the request.
fn hang_up(mut request: TcpStream) {
    request.shutdown(Shutdown::Write).unwrap();
    assert_eq!(request.read(&mut [0]).unwrap(), 0);
}

#[test]
fn the_page_shows_the_example() {
    let example = include_str!("../../examples/tickets/service.rs");
    let code = &example[example.find("use std::").unwrap()..];
    assert!(include_str!("../../../../docs/tickets.md").contains(code), "docs/tickets.md lacks this code:\n{code}");
}

#[tokio::test]
async fn a_deploy_passes_the_job_and_its_lock_to_the_next_instance() {
    let site = Site::new();
    let mut old = site.importing("1h").await;
    old.signal("TERM");
    assert_eq!(old.end().0, Some(0));
    assert!(site.locker().await.inspect(KEY).await.unwrap().holder.unwrap().owner.is_parked());
    site.end("import-hangs");
    let _new = site.instance("1h");
    site.assert_done_once().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_dropped_during_park_is_still_queued() {
    let site = Site::new();
    let (proxy, mut stopped) = Proxy::stopping_at(site.server.port(), b"ticket:parked:").await;
    let instance = site.instance_at(proxy.port(), "1h");
    let request = instance.open("POST", IMPORT);
    let parking = soon("the handler parks", stopped.recv()).await;
    hang_up(request);
    drop((stopped, parking));
    site.assert_done_once().await;
}

#[tokio::test]
async fn a_deploy_waits_for_the_ticket_of_a_dropped_request() {
    let site = Site::new();
    site.begin("enqueue-hangs");
    let mut old = site.instance("1h");
    let request = old.open("POST", IMPORT);
    site.until_logged("enqueue 7", 1).await;
    hang_up(request);
    old.signal("TERM");
    eventually("the instance stops listening", async || TcpStream::connect(old.address).is_err()).await;
    site.end("enqueue-hangs");
    assert_eq!(old.end().0, Some(0));
    let _new = site.instance("1h");
    site.assert_done_once().await;
}

#[tokio::test]
async fn a_rejected_message_leaves_no_lock() {
    let site = Site::new();
    site.begin("enqueue-fails");
    let instance = site.instance("1h");
    assert_eq!(instance.post(IMPORT).status, 503);
    assert!(site.locker().await.inspect(KEY).await.unwrap().holder.is_none());
}

#[tokio::test]
async fn a_failed_import_keeps_the_lock_for_its_retry() {
    let site = Site::new();
    site.begin("import-fails");
    let instance = site.instance("1h");
    assert_eq!(instance.post(IMPORT).status, 202);
    site.until_logged("retry 7: import has failed", 2).await;
    assert_eq!(instance.post(IMPORT).status, 409);
    site.end("import-fails");
    site.assert_done_once().await;
}

#[tokio::test]
async fn a_message_that_comes_again_during_or_after_its_job_starts_no_import() {
    let site = Site::new();
    let _first = site.importing("1h").await;
    let message = fs::read_dir(site.jobs.file("queue")).unwrap().next().unwrap().unwrap().path();
    let _second = site.instance("1h");
    site.until_logged("is held by", 1).await;
    site.end("import-hangs");
    site.assert_done_once().await;
    let for_a_later_message = site.locker().await.acquire(KEY).await.unwrap();
    fs::write(&message, "").unwrap();
    eventually("the duplicate is acknowledged", async || !message.exists()).await;
    drop(for_a_later_message);
    site.assert_done_once().await;
    assert_eq!(site.logged("import 7"), 1);
}

#[tokio::test]
async fn a_lost_lock_stops_the_import_but_keeps_the_job() {
    let site = Site::new();
    let _instance = site.importing("30s").await;
    assert!(site.locker().await.break_lock(KEY).await.unwrap());
    site.until_logged("import 7", 2).await;
    site.end("import-hangs");
    site.assert_done_once().await;
}

#[cfg(feature = "stress")]
mod long {
    use super::{IMPORT, Site};

    #[tokio::test]
    async fn the_job_of_a_killed_worker_is_done_after_its_lease() {
        let site = Site::new();
        let mut killed = site.importing("5s").await;
        killed.signal("KILL");
        assert_eq!(killed.end().0, None);
        site.end("import-hangs");
        let _next = site.instance("5s");
        site.assert_done_once().await;
    }

    #[tokio::test]
    async fn a_job_outlasts_an_outage_that_ends_its_ticket() {
        let site = Site::new();
        let instance = site.importing("5s").await;
        site.server.stop();
        assert_eq!(instance.post(&IMPORT.replace('7', "8")).status, 503);
        // The import stops, and then a `resume` fails.
        site.until_logged("retry 7", 2).await;
        site.end("import-hangs");
        site.server.restart();
        site.assert_done_once().await;
    }
}
