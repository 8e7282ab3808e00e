//! Creates and checks the table.

use std::time::Duration;

use aws_sdk_dynamodb::types::{
    AttributeDefinition, BillingMode, KeySchemaElement, KeyType, ScalarAttributeType, TableDescription, TableStatus,
    Tag, TimeToLiveSpecification,
};

use super::DynamoLock;
use crate::{error::DynamoError, layout};

/// The interval between two checks whether the new table is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For some seconds, DynamoDB may answer that a new table does not exist. After this number of checks, a
/// missing table is an error.
const MAX_CHECKS_WITHOUT_TABLE: u32 = 20;

impl DynamoLock {
    /// Creates the table with these tags, and returns when it is ready, after some seconds. AWS bills the table by
    /// request. Its time to live deletes items that have not been used for 30 days.
    ///
    /// If the table exists, this method only turns on the time to live.
    ///
    /// Call this method during a deployment, or in tests. It needs more permissions than locks do: `CreateTable`,
    /// `DescribeTable`, `DescribeTimeToLive` and `UpdateTimeToLive`, and `TagResource` for tags.
    ///
    /// # Errors
    ///
    /// - [`DynamoError::KeySchema`] if a table with this name exists, but has a different key schema.
    /// - [`DynamoError::Refused`] if the table is being deleted, or is not ready for another reason.
    /// - [`DynamoError::Denied`] if a permission is missing. The message names it.
    /// - The errors of [`check`](DynamoLock::check) if AWS does not accept the requests.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the table may exist without the time to live. Call this method again.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # mod tasklock { pub use tasklock_core::*; pub use tasklock_dynamo as dynamodb; }
    /// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
    /// let store = tasklock::dynamodb::DynamoLock::builder("locks").region("eu-central-1").open().await?;
    /// store.create_table([("team", "billing")]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn create_table<K: Into<String>, V: Into<String>>(
        &self,
        tags: impl IntoIterator<Item = (K, V)> + Send,
    ) -> Result<(), DynamoError> {
        let client = self.client();
        let table = self.table();
        let malformed = |error: aws_sdk_dynamodb::error::BuildError| DynamoError::NotSent {
            action: "CreateTable",
            message: error.to_string(),
            passing: false,
        };
        let mut create = client
            .create_table()
            .table_name(table)
            .billing_mode(BillingMode::PayPerRequest)
            .attribute_definitions(
                AttributeDefinition::builder()
                    .attribute_name(layout::KEY)
                    .attribute_type(ScalarAttributeType::S)
                    .build()
                    .map_err(malformed)?,
            )
            .key_schema(
                KeySchemaElement::builder()
                    .attribute_name(layout::KEY)
                    .key_type(KeyType::Hash)
                    .build()
                    .map_err(malformed)?,
            );
        for (name, value) in tags {
            create = create.tags(Tag::builder().key(name).value(value).build().map_err(malformed)?);
        }
        match self.connection().send_with_retries("CreateTable", || create.clone().send()).await {
            Err(DynamoError::Refused { code, .. }) if code == "ResourceInUseException" => {}
            created => drop(created.map_err(DynamoError::with_bare_code)?),
        }
        self.wait_until_ready().await.map_err(DynamoError::with_bare_code)?;
        self.enable_time_to_live().await.map_err(DynamoError::with_bare_code)
    }

    /// Checks with one read that the table exists, can store locks, and allows this service to read. The key of that
    /// read is the character U+0001 and `check`. `Locker::ping` makes the same read, and its error also has the reason
    /// that AWS gives for a denial.
    ///
    /// # Errors
    ///
    /// - [`DynamoError::NoTable`], [`DynamoError::KeySchema`], [`DynamoError::Denied`], [`DynamoError::Credentials`] or
    ///   [`DynamoError::Clock`] if a setting is wrong. The message says what to do.
    /// - [`DynamoError::Unanswered`] or [`DynamoError::NotSent`] if DynamoDB did not answer.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future at any time.
    pub async fn check(&self) -> Result<(), DynamoError> {
        self.connection().check().await.map_err(DynamoError::with_bare_code)
    }

    async fn wait_until_ready(&self) -> Result<(), DynamoError> {
        let table = self.table();
        for check in 1_u32.. {
            match self.connection().describe().await {
                Ok(described) => match described {
                    Some(found) if !is_for_locks(&found) => {
                        return Err(DynamoError::KeySchema { table: table.to_owned() });
                    }
                    Some(found) => match found.table_status {
                        Some(TableStatus::Active) => break,
                        Some(TableStatus::Creating | TableStatus::Updating) | None => {}
                        Some(other) => {
                            let message =
                                "if the table is being deleted, call `create_table()` again later; otherwise, \
                                           repair the table or choose another name"
                                    .to_owned();
                            return Err(DynamoError::Refused {
                                action: "CreateTable",
                                code: format!("table `{table}` is {other}"),
                                message,
                            });
                        }
                    },
                    None => {}
                },
                Err(DynamoError::NoTable { .. }) if check < MAX_CHECKS_WITHOUT_TABLE => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn expires_items(&self) -> Result<bool, DynamoError> {
        Ok(self.connection().expiry_attribute().await?.as_deref() == Some(layout::PURGE_AT))
    }

    async fn enable_time_to_live(&self) -> Result<(), DynamoError> {
        let client = self.client();
        let table = self.table();
        if self.expires_items().await? {
            return Ok(());
        }
        let ttl = TimeToLiveSpecification::builder().attribute_name(layout::PURGE_AT).enabled(true).build();
        let ttl = ttl.map_err(|error| DynamoError::NotSent {
            action: "UpdateTimeToLive",
            message: error.to_string(),
            passing: false,
        })?;
        let enable = client.update_time_to_live().table_name(table).time_to_live_specification(ttl);
        match self.connection().send_with_retries("UpdateTimeToLive", || enable.clone().send()).await {
            // Another client may have enabled the time to live since the check above.
            Err(DynamoError::Refused { .. }) if self.expires_items().await? => Ok(()),
            enabled => enabled.map(drop),
        }
    }
}

fn is_for_locks(table: &TableDescription) -> bool {
    let [key] = table.key_schema() else { return false };
    let is_text = table
        .attribute_definitions()
        .iter()
        .any(|a| a.attribute_name == layout::KEY && a.attribute_type == ScalarAttributeType::S);
    key.attribute_name == layout::KEY && key.key_type == KeyType::Hash && is_text
}
