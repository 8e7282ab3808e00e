//! The user's settings, and how they are read from an address.
//!
//! | file | job |
//! |---|---|
//! | `libpq` | the parameters of psql, their variables and their values |
//! | `environment` | the variables and the home directory |
//! | `service`, `passfile` | read `pg_service.conf` and `.pgpass` |
//! | `settings` | `PostgresConfig`: what the address says |
//! | `direct` | what the address in `direct` inherits |
//! | `values` | takes each parameter from the address, the service or the environment |
//! | `hosts`, `encryption`, `target` | decide where and how to connect |

mod direct;
pub(crate) mod encryption;
mod environment;
pub(crate) mod hosts;
mod libpq;
pub(crate) mod passfile;
pub(crate) mod service;
pub(crate) mod settings;
pub(crate) mod target;
mod values;
