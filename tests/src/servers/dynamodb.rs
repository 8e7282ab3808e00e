//! An emulator of DynamoDB for tests. The AWS SDK sends requests over HTTP, through a proxy that injects faults.
//! Without a socket, tests can pause time.

mod emulator;
mod proxy;

pub use self::{
    emulator::{Emulator, REGION, request},
    proxy::{ARN, Fault, Gate, Kind, Proxy, TABLE},
};
