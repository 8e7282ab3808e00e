//! A server for the tests of MySQL.
