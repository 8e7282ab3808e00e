//! Rows and notifications of PostgreSQL, settings of MySQL, and messages of RabbitMQ.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let text = &String::from_utf8_lossy(bytes);
    tasklock_postgres::fuzz::row(text);
    tasklock_postgres::fuzz::notification(text);
    tasklock_mysql::fuzz::settings(text);
    tasklock_rabbitmq::fuzz::message(bytes);
});
