//! Finds lifecycle rules that remove locks, and versions that pile up.

use serde::{Deserialize, de::DeserializeOwned, de::IgnoredAny};
use tasklock_core::backend::{Findings, StepResult};

use super::with_retries;
use crate::{
    connection::Connection,
    error::{Action, printable},
};

/// The maximum size of a record whose names have a typical length, in bytes.
const MAX_TYPICAL_RECORD_SIZE: u64 = 256 << 10;

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Versioning {
    status: String,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Lifecycle {
    rule: Vec<Rule>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Rule {
    #[serde(rename = "ID")]
    id: String,
    status: String,
    /// The legacy location of `filter.prefix`.
    prefix: String,
    filter: Filter<Filter<IgnoredAny>>,
    expiration: Expiration,
    transition: Vec<Transition>,
    noncurrent_version_expiration: Option<IgnoredAny>,
}

/// S3 allows one level of `And`. With a recursive type, a deeply nested reply would overflow the stack.
#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Filter<And: Default> {
    prefix: String,
    tag: Vec<IgnoredAny>,
    object_size_greater_than: u64,
    and: Option<And>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Expiration {
    days: Option<IgnoredAny>,
    date: Option<IgnoredAny>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Transition {
    storage_class: String,
}

impl Connection {
    pub(super) async fn check_lifecycle(&self, findings: &mut Findings) -> StepResult<()> {
        let folder_uri = &self.error_context.folder_uri;
        let folder = self.folder.object_prefix("");
        let versioning = self.read_setting::<Versioning>("versioning", "s3:GetBucketVersioning").await?;
        let mut prunes_versions = None;
        match self.read_setting("lifecycle", "s3:GetLifecycleConfiguration").await? {
            Ok(Lifecycle { rule: mut rules }) => {
                rules.retain(|rule| rule.applies_in(&folder));
                for rule in rules.iter().filter(|rule| rule.removes_objects()) {
                    findings.advise(
                        format!(
                            "the lifecycle rule `{}` deletes or archives objects in {folder_uri}",
                            printable(&rule.id)
                        ),
                        "limit the rule to other folders: it ends locks without expiry, and lets a job run twice",
                    );
                }
                prunes_versions = Some(rules.iter().any(|rule| rule.noncurrent_version_expiration.is_some()));
            }
            Err(needs) => findings.skip("the lifecycle rules of the bucket", needs),
        }
        match (versioning, prunes_versions) {
            (Ok(found), Some(false)) if found.status == "Enabled" => findings.advise(
                "the bucket keeps old versions for ever",
                format!(
                    "add a lifecycle rule with NoncurrentVersionExpiration for {folder_uri}: each renewal adds a version"
                ),
            ),
            (Err(needs), None | Some(false)) => findings.skip("the versioning of the bucket", needs),
            _ => {}
        }
        Ok(())
    }

    /// Returns the setting, or what the client needs to read it.
    async fn read_setting<T: DeserializeOwned + Default>(
        &self,
        setting: &str,
        right: &str,
    ) -> StepResult<Result<T, String>> {
        let other_server = || "a server that shows this setting".to_owned();
        match with_retries(|| self.setting(setting)).await {
            Ok(xml) => Ok(quick_xml::de::from_reader(xml.as_slice()).map_err(|_| other_server())),
            Err(failure) if failure.has_code("NoSuchLifecycleConfiguration") => Ok(Ok(T::default())),
            Err(failure) if failure.is_outage() => Err(self.error_context.explain(Action::Read, failure)),
            Err(failure) if failure.has_code("AccessDenied") => Ok(Err(format!("the right {right}"))),
            Err(_) => Ok(Err(other_server())),
        }
    }
}

impl Rule {
    fn applies_in(&self, folder: &str) -> bool {
        let selects = match &self.filter.and {
            Some(filter) => filter.selects(folder, &self.prefix),
            None => self.filter.selects(folder, &self.prefix),
        };
        self.status == "Enabled" && selects
    }

    fn removes_objects(&self) -> bool {
        self.expiration.days.is_some()
            || self.expiration.date.is_some()
            || self.transition.iter().any(Transition::archives)
    }
}

impl<And: Default> Filter<And> {
    fn selects(&self, folder: &str, prefix_of_rule: &str) -> bool {
        let prefix = if prefix_of_rule.is_empty() { &self.prefix } else { prefix_of_rule };
        // Records have no tags, and are in no deeper folder.
        let names_records = prefix.strip_prefix(folder).is_some_and(|name| !name.contains('/'));
        let fits = self.tag.is_empty() && self.object_size_greater_than < MAX_TYPICAL_RECORD_SIZE;
        fits && (folder.starts_with(prefix) || names_records)
    }
}

impl Transition {
    /// Returns whether the transition archives objects. Objects in other storage classes, such as `STANDARD_IA` or
    /// `GLACIER_IR`, can still be read.
    fn archives(&self) -> bool {
        let class = self.storage_class.to_ascii_uppercase();
        class == "GLACIER" || class.contains("ARCHIVE")
    }
}

/// Reads the bytes as the lifecycle rules of a bucket.
#[cfg(any(test, fuzzing))]
pub fn fuzz(xml: &[u8]) {
    let Ok(Lifecycle { rule: rules }) = quick_xml::de::from_reader(xml) else { return };
    _ = rules.iter().filter(|rule| rule.applies_in("locks/") && rule.removes_objects()).count();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deeply_nested_filter_does_not_overflow_the_stack() {
        let opening = "<And>".repeat(50_000);
        let closing = "</And>".repeat(50_000);
        let xml = format!("<L><Rule><Status>Enabled</Status><Filter>{opening}{closing}</Filter></Rule></L>");
        let Lifecycle { rule: rules } = quick_xml::de::from_reader(xml.as_bytes()).unwrap();
        assert!(rules[0].applies_in("locks/"));
    }
}
