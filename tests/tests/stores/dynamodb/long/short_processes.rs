//! Commands that end before they could observe a killed holder of an older version for its ttl.

use std::time::Duration;

use serde_json::Value;
use tasklock_tests::{Scene, eventually, servers::dynamodb::Emulator, status};
use tokio::time::sleep;

/// Returns the holders that `tasklock who` shows.
async fn holders(scene: &Scene<'_>) -> Vec<Value> {
    let shown = scene.show("who k --json").await;
    let state: Value = serde_json::from_slice(&shown.stdout).unwrap();
    state["holders"].as_array().unwrap().clone()
}

#[tokio::test]
async fn short_commands_free_the_permits_of_killed_holders() {
    const RUN: &str = "run k --permits 3 --ttl 6s";
    let emulator = Emulator::start().await;
    let scene = Scene::on(&emulator);
    let script = "echo >> started; exec sleep 600";
    let killed = [scene.start(RUN, script), scene.start(RUN, script)];
    scene.lines("started", 2).await;
    for mut holder in killed {
        holder.kill().await.unwrap();
    }
    emulator.remove_stamps(&format!("{}:k", scene.prefix()));

    // `who` only reads, so nothing has begun to count the ttl.
    eventually("`who` shows two overdue holders", async || {
        sleep(Duration::from_millis(500)).await;
        let holders = holders(&scene).await;
        holders.len() == 2 && holders.iter().all(|holder| holder["overdue"] == true)
    })
    .await;
    assert!(holders(&scene).await.iter().all(|holder| holder["expires_in_ms"].is_u64()));
    for command in ["who k", "ls"] {
        let table = String::from_utf8(scene.show(command).await.stdout).unwrap();
        assert_eq!(table.matches(" overdue ").count(), 2, "{table}");
    }

    // Each command gets the third permit at once.
    eventually("the permits are free", async || {
        sleep(Duration::from_millis(500)).await;
        assert_eq!(status(&scene.run(RUN, "true").await), 0);
        emulator.held() == 0
    })
    .await;
}
