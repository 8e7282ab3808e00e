//! The methods of [`PostgresConfig`] that create, upgrade and read the schema.

use tasklock_core::LockError;

use crate::{
    config::settings::PostgresConfig,
    connection::{dialer::Dialer, pool::Connections},
    layout::schema,
};

impl PostgresConfig {
    /// Creates the schema `tasklock`, or upgrades an older revision. Returns whether the schema was created.
    ///
    /// To create the schema, the role needs the right `CREATE` on the database, or on an empty schema `tasklock`.
    /// Afterwards, grant the role of your service the rights that [`SCHEMA`](crate::SCHEMA) names in its first lines.
    /// The owner of the schema needs no grant.
    ///
    /// Locks work on an older revision, too. So if only the upgrade fails, for example for lack of rights, this method
    /// logs a warning and succeeds. [`apply_schema`](PostgresConfig::apply_schema) returns that error instead.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`] if the server cannot be reached, or refuses to create the schema.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the schema is changed as a whole or not at all.
    pub async fn migrate(&self) -> Result<bool, LockError> {
        Ok(schema::migrate(&self.own_connections()?).await?)
    }

    /// Creates the schema `tasklock`, or upgrades an older revision. Returns the revision before the call, or 0 for
    /// none.
    ///
    /// After success, the schema has at least [`SCHEMA_REVISION`](crate::SCHEMA_REVISION). An upgrade needs the role
    /// that has created the schema, a member of that role, or a superuser. Locks may be in use meanwhile.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`] if the server cannot be reached, or refuses the script.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the schema is changed as a whole or not at all.
    pub async fn apply_schema(&self) -> Result<u32, LockError> {
        Ok(schema::apply(&self.own_connections()?).await?)
    }

    /// Returns the revision of the schema in the database. The result is 0 if there is no schema that this role may
    /// use.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`] if the server cannot be reached.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the connection is closed.
    pub async fn schema_revision(&self) -> Result<u32, LockError> {
        Ok(schema::installed(&self.own_connections()?).await?.unwrap_or(0))
    }

    fn own_connections(&self) -> Result<Connections, LockError> {
        Ok(Connections::new(Dialer::new(self)?, self.connections))
    }
}
