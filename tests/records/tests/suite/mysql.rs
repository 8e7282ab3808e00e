//! The common tests on MySQL.
