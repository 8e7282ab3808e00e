//! Prints and applies the schema of PostgreSQL or MySQL: `schema`.

use tasklock::__private::connect::{Address, Store};
#[cfg(feature = "mysql")]
use tasklock::mysql::MySqlConfig;
#[cfg(feature = "postgres")]
use tasklock::postgres::{PostgresConfig, SCHEMA, SCHEMA_REVISION};

use crate::{address::find, args::Cli, exit::Failure};

/// Prints the script of PostgreSQL unless the address belongs to MySQL. That script needs no address, not even a valid
/// one.
pub(crate) async fn perform(cli: &Cli, apply: bool) -> Result<u8, Failure> {
    let is_mysql = find(cli).is_ok_and(|found| belongs_to(&found.address, Store::MySql));
    let output = match (is_mysql, apply) {
        (false, _) => postgres(cli, apply).await,
        (true, false) if cfg!(all(feature = "postgres", not(feature = "mysql"))) => {
            say!("warning: this is the script for PostgreSQL; for MySQL, install this program with `--features mysql`");
            postgres(cli, apply).await
        }
        (true, _) => mysql(cli, apply).await,
    };
    crate::show::print(&output?)?;
    Ok(0)
}

#[cfg(feature = "postgres")]
async fn postgres(cli: &Cli, apply: bool) -> Result<String, Failure> {
    if !apply {
        return Ok(SCHEMA.to_owned());
    }
    Ok(match config(cli, Store::Postgres, PostgresConfig::from_address)?.apply_schema().await? {
        0 => format!("created the schema, with revision {SCHEMA_REVISION}\n"),
        before if before < SCHEMA_REVISION => {
            format!("upgraded the schema from revision {before} to {SCHEMA_REVISION}\n")
        }
        present => format!("nothing to do: the schema has {}\n", describe(present)),
    })
}

#[cfg(not(feature = "postgres"))]
async fn postgres(_: &Cli, _: bool) -> Result<String, Failure> {
    Err(crate::store::not_built("postgres", "postgres"))
}

#[cfg(feature = "mysql")]
async fn mysql(cli: &Cli, apply: bool) -> Result<String, Failure> {
    let config = config(cli, Store::MySql, MySqlConfig::from_address)?;
    if !apply {
        return Ok(config.schema());
    }
    Ok(if config.migrate().await? { "created the table\n" } else { "nothing to do: the table exists\n" }.to_owned())
}

#[cfg(not(feature = "mysql"))]
async fn mysql(_: &Cli, _: bool) -> Result<String, Failure> {
    Err(crate::store::not_built("mysql", "mysql"))
}

/// Returns the revision in the database, or `None` if the store has no schema with revisions.
#[cfg(feature = "postgres")]
pub(crate) async fn revision(cli: &Cli) -> Result<Option<u32>, Failure> {
    if !belongs_to(&find(cli)?.address, Store::Postgres) {
        return Ok(None);
    }
    Ok(Some(config(cli, Store::Postgres, PostgresConfig::from_address)?.schema_revision().await?))
}

/// Describes a revision that needs no upgrade.
#[cfg(feature = "postgres")]
pub(crate) fn describe(revision: u32) -> String {
    if revision > SCHEMA_REVISION {
        format!("revision {revision}, which is later than this program's revision {SCHEMA_REVISION}")
    } else {
        format!("revision {revision}")
    }
}

#[cfg(any(feature = "postgres", feature = "mysql"))]
fn config<C>(cli: &Cli, of: Store, read: fn(&mut Address) -> Result<C, tasklock::LockError>) -> Result<C, Failure> {
    /// The parameters of an address that belong to the locker, not to the store.
    const LOCKER_ONLY_OPTIONS: [&str; 7] =
        ["max_in_flight", "on_deadlock", "prefix", "shutdown_timeout", "start_offline", "ttl", "wait"];

    let mut address = find(cli)?.address;
    if !belongs_to(&address, of) {
        let problem = "only PostgreSQL and MySQL need a schema: set --url or TASKLOCK_URL to an address such as \
                       postgres://owner@host/database";
        return Err(Failure::new(crate::exit::USAGE, problem));
    }
    LOCKER_ONLY_OPTIONS.into_iter().for_each(|name| drop(address.take(name)));
    let config = read(&mut address)?;
    address.finish().map_err(tasklock::LockError::from)?;
    Ok(config)
}

fn belongs_to(address: &Address, store: Store) -> bool {
    address.scheme().is_some_and(|scheme| scheme.store == store)
}
