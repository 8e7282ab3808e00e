//! Every feature of a store, in one scenario. The test of each store runs it as the user of the manual, and then looks for denials
//! at the server: a client may survive a denial, but the operator still gets an alarm.

use std::time::Duration;

use tasklock::{Ttl, When, backend::AsyncLock as _};

use super::{holding::deadlock_in, suites::Has};
use crate::{Scene, servers::built, soon, status};

const MINUTE: Duration = Duration::from_secs(60);

/// The checks of settings are left out, because some of them have optional permissions.
pub async fn use_every_feature(scene: &Scene<'_>) {
    tokio::join!(
        lock_each_kind(scene),
        deadlock_in(scene),
        change_and_break_leases(scene),
        keep_values(scene),
        run_jobs(scene)
    );
    manage_a_pool(scene).await;
}

/// These are the calls of `doctor --stress`. Its race has too many tasks for a busy machine: their requests queue for longer
/// than its waits last.
async fn lock_each_kind(scene: &Scene<'_>) {
    let (one, two) = (scene.locker().await, scene.locker().await);
    let guards = one.all(["kind:a", "kind:b"]).acquire().await.unwrap();
    assert!(two.acquire_if_free("kind:a").await.unwrap().is_none());
    assert!(two.all(["kind:b", "kind:a"]).acquire_if_free().await.unwrap().is_none());
    let any = two.any(["kind:a", "kind:b"]);
    let (next, released) = tokio::join!(any.synchronized(async {}), guards.release());
    assert!(next.is_ok() && released.is_ok(), "{next:?}, {released:?}");
    if one.capabilities().shared {
        let readers = (one.rw("kind:rw").read().await.unwrap(), two.rw("kind:rw").read().await.unwrap());
        let permit = one.semaphore("kind:permits", 1).acquire().await.unwrap();
        for waiter in [two.key("kind:rw"), two.semaphore("kind:permits", 1)] {
            assert!(waiter.wait(Duration::from_millis(50)).acquire().await.is_err());
        }
        for guard in [readers.0, readers.1, permit] {
            guard.extend(MINUTE).await.unwrap();
            guard.release().await.unwrap();
        }
    }
}

async fn change_and_break_leases(scene: &Scene<'_>) {
    let (lock, backend) = (scene.locker().await, scene.backend().await);
    let has = Has::of(&backend);
    lock.ping().await.unwrap();
    let guard = lock.acquire("lease").await.unwrap();
    guard.extend(if has.permanent { Ttl::Never } else { MINUTE.into() }).await.unwrap();
    assert!(lock.key("lease").wait(Duration::from_millis(50)).acquire().await.is_err());
    let (next, released) = tokio::join!(soon("the lock passes on", lock.acquire("lease")), guard.release());
    released.unwrap();

    let guard = next.unwrap();
    if has.readers {
        guard.downgrade().await.unwrap();
    }
    assert_eq!(lock.inspect_all(["lease", "other"]).await.unwrap().len(), 2);
    if backend.extensions().list.is_some() {
        let mut locks = lock.list("lease");
        while locks.next().await.unwrap().is_some() {}
    }
    if backend.capabilities().signs_of_life {
        assert!(!lock.break_if_stale("lease", MINUTE).await.unwrap());
    }
    if backend.extensions().revoke.is_some() {
        assert!(lock.break_lock("lease").await.unwrap());
    }
    if backend.extensions().sweep.is_some() {
        lock.sweep().await.unwrap();
    }
}

async fn keep_values(scene: &Scene<'_>) {
    if !Has::of(&scene.backend().await).jobs {
        return;
    }
    let lock = scene.locker().await;
    lock.acquire("import").await.unwrap().set_value("half", Ttl::Never).await.unwrap();
    let value = lock.value("import");
    assert!(value.set_if(When::Equal("half".to_owned()), "7", MINUTE).await.unwrap());
    assert!(value.delete_if(When::AtLeast(7)).await.unwrap());
}

async fn manage_a_pool(scene: &Scene<'_>) {
    if scene.backend().await.extensions().pools.is_none() {
        return;
    }
    let pool = scene.locker().await.pool("licences");
    pool.assign(["a", "b", "c"]).await.unwrap();
    pool.shrink(["c"]).await.unwrap();
    let guard = pool.clone().affinity("tenant").ttl(Ttl::Never).acquire().await.unwrap();
    assert!(pool.inspect(guard.member()).await.unwrap().is_some());
    assert_eq!((pool.members().await.unwrap().len(), pool.health().await.unwrap().locked), (2, 1));
    guard.release().await.unwrap();
    pool.clear().await.unwrap();
}

async fn run_jobs(scene: &Scene<'_>) {
    let has = Has::of(&scene.backend().await);
    let succeeds = async |words: &str| {
        let output = scene.show(words).await;
        assert_eq!(status(&output), 0, "{words}: {output:?}");
    };
    succeeds("leader scheduler -- true").await;
    if has.jobs {
        for words in ["once report --every 1w -- true", "jobs", "forget report --all"] {
            succeeds(words).await;
        }
    }
    if has.readers {
        // The status 127 ends `shards`.
        let work = format!("{} fleet outbox > fleet; exit 127", built("tasklock").display());
        let output = scene.run("shards outbox --count 1", &work).await;
        assert!(scene.read("fleet").contains("living"), "{output:?}\n{}", scene.read("fleet"));
    }
}
