//! Finds missing rights, and settings of the bucket that endanger locks.

use serde::{Deserialize, de::DeserializeOwned, de::IgnoredAny};
use tasklock_core::backend::{Advice, StepResult};
use tasklock_record::Record;

use super::repeated;
use crate::{
    connection::Connection,
    error::{Action, is_denied, printable},
    layout::{MISSING, PROBE},
};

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
    /// The old place of the filter's prefix.
    prefix: String,
    filter: Filter,
    expiration: Expiration,
    transition: Vec<IgnoredAny>,
    noncurrent_version_expiration: Option<IgnoredAny>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Filter {
    prefix: String,
    tag: Vec<IgnoredAny>,
    and: Option<Box<Filter>>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Expiration {
    days: Option<IgnoredAny>,
    date: Option<IgnoredAny>,
}

impl Connection {
    pub(crate) async fn advice(&self) -> StepResult<Vec<Advice>> {
        let (place, mut advice) = (&self.subject.place, Vec::new());
        if self.read(MISSING).await?.time.is_none() {
            let change =
                "let each proxy pass the header: without it, a process must observe a dead holder for a whole ttl";
            advice.push(Advice::new("the replies of the server have no header Date", change));
        }
        if lacks_right(Action::Write, self.write(&Record::new(PROBE), None).await)? {
            let change = "allow s3:PutObject on its objects: without it, no lock can be acquired";
            advice.push(Advice::new(format!("no right to write {place}"), change));
        }
        let listed = self.names(&self.folder.start_of(""), None, 1).await;
        if lacks_right(Action::List, listed.map_err(|failure| self.subject.explain(Action::List, failure)))? {
            let change = "allow s3:ListBucket on the bucket: without it, locks and jobs cannot be listed";
            advice.push(Advice::new(format!("no right to list {place}"), change));
        }
        let Some(Lifecycle { rule: mut rules }) = self.readable("lifecycle").await? else { return Ok(advice) };
        rules.retain(|rule| rule.applies_in(&self.folder.start_of("")));
        advice.extend(rules.iter().filter(|rule| rule.removes_objects()).map(|rule| {
            Advice::new(
                format!("the lifecycle rule `{}` deletes or archives objects in {place}", printable(&rule.id)),
                "limit the rule to other folders: it ends locks without expiry, and lets a job run twice",
            )
        }));
        let has_versions =
            self.readable("versioning").await?.is_some_and(|found: Versioning| found.status == "Enabled");
        if has_versions && rules.iter().all(|rule| rule.noncurrent_version_expiration.is_none()) {
            let change = format!(
                "add a lifecycle rule with NoncurrentVersionExpiration for {place}: each renewal adds a version"
            );
            advice.push(Advice::new("the bucket keeps old versions for ever", change));
        }
        Ok(advice)
    }

    /// Returns `None` if the right is missing, or if the server lacks this setting.
    async fn readable<T: DeserializeOwned + Default>(&self, setting: &str) -> StepResult<Option<T>> {
        match repeated(|| self.setting(setting)).await {
            Ok(xml) => Ok(quick_xml::de::from_reader(xml.as_slice()).ok()),
            Err(failure) if failure.has_code("NoSuchLifecycleConfiguration") => Ok(Some(T::default())),
            Err(failure) if failure.is_outage() => Err(self.subject.explain(Action::Read, failure)),
            Err(_) => Ok(None),
        }
    }
}

impl Rule {
    fn applies_in(&self, folder: &str) -> bool {
        let filter = self.filter.and.as_deref().unwrap_or(&self.filter);
        let prefix = if self.prefix.is_empty() { &filter.prefix } else { &self.prefix };
        // Records have no tags, and are in no deeper folder.
        let names_records = prefix.strip_prefix(folder).is_some_and(|name| !name.contains('/'));
        self.status == "Enabled" && filter.tag.is_empty() && (folder.starts_with(prefix) || names_records)
    }

    fn removes_objects(&self) -> bool {
        self.expiration.days.is_some() || self.expiration.date.is_some() || !self.transition.is_empty()
    }
}

fn lacks_right<T>(action: Action, result: StepResult<T>) -> StepResult<bool> {
    result.map(|_| false).or_else(|error| if is_denied(action, &error) { Ok(true) } else { Err(error) })
}
