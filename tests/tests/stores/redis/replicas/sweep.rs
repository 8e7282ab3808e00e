//! Cuts the replication before each call of a first client, which stays with the old master. The replica then takes over, and a second
//! client must start there without a conflict. Without the setting, each scenario must show a conflict.

#[cfg(feature = "stress")]
mod long;
