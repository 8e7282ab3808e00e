//! The table of shapes of `~/.aws` and of AWS's variables.

use tasklock_tests::{
    aws::shapes::Store,
    aws_shape_tests,
    servers::{
        Remote as _,
        dynamodb::{Emulator, REGION, TABLE},
    },
};

async fn start() -> (Emulator, Store) {
    let emulator = Emulator::start().await;
    let address = |port| format!("dynamodb://{TABLE}?region={REGION}&endpoint=http://127.0.0.1:{port}");
    let store = Store { name: "dynamodb", port: emulator.port(), address };
    (emulator, store)
}

aws_shape_tests!(start);
