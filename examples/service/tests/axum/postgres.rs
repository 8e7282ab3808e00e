//! The service on PostgreSQL.

#[cfg(feature = "stress")]
mod load;
