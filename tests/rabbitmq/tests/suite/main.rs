//! RabbitMQ, on a broker that the tests start.

mod cancellation;
mod conformance;
mod format;
mod input;
mod processes;
mod session;
mod token;
