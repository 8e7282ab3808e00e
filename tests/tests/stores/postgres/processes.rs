//! Processes that are killed or paused by signals.

use tasklock_tests::{Scene, servers::postgres::shared, soon, until_waiting};

/// The dead writer's position in the queue would last for 90 s.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_waiting_writer_does_not_block_readers() {
    let scene = Scene::on(shared().await);
    let (here, there, mut writer) = (scene.locker().await, scene.locker().await, scene.worker("30s").await);
    let _reader = here.rw("doc").read().await.unwrap();
    writer.order("take doc").await;
    until_waiting(&there, "doc", 1).await;
    writer.kill().await;
    drop(soon("a second reader", there.rw("doc").read()).await.unwrap());
}

#[cfg(feature = "stress")]
mod long {
    use tasklock_tests::{servers::postgres::Bouncer, shared::processes::add_to_a_fenced_database};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn behind_a_pooler_a_fenced_database_loses_no_update() {
        let server = shared().await;
        let pooler = Bouncer::start(server);
        add_to_a_fenced_database(Scene::on(server).at(pooler.url())).await;
    }
}
