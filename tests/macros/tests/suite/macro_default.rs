//! The default locker in tests that each have a runtime.

use tasklock::{connect, install_default, synchronized};
use tokio::runtime::Builder;

use crate::child::in_own_process;

#[synchronized("team")]
async fn rebuild(team: &str) {}

#[test]
fn each_runtime_installs_its_own_default() {
    let test = async || {
        install_default(connect("memory:").await.unwrap()).unwrap();
        assert!(install_default(connect("memory:").await.unwrap()).is_err(), "a default that runs was replaced");
        rebuild("acme").await.unwrap();
    };
    in_own_process(
        |_| {},
        || {
            for mut builder in
                [Builder::new_current_thread(), Builder::new_multi_thread(), Builder::new_current_thread()]
            {
                builder.enable_all().build().unwrap().block_on(test());
            }
        },
    );
}
