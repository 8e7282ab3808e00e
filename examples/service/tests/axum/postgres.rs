//! The service on PostgreSQL.

mod load;
