//! [`Draft`]: builds a change from parts, each with its values. DynamoDB rejects a value that no expression uses.

use aws_sdk_dynamodb::types::AttributeValue;

use super::{Change, Item};

#[derive(Default)]
pub(super) struct Draft {
    set: Vec<String>,
    remove: Vec<String>,
    conditions: Vec<String>,
    values: Item,
}

impl Draft {
    pub(super) fn set(&mut self, assignments: impl Into<String>) -> &mut Self {
        self.set.push(assignments.into());
        self
    }

    pub(super) fn remove(&mut self, paths: impl Into<String>) -> &mut Self {
        self.remove.push(paths.into());
        self
    }

    pub(super) fn require(&mut self, condition: impl Into<String>) -> &mut Self {
        self.conditions.push(condition.into());
        self
    }

    pub(super) fn value(&mut self, name: impl Into<String>, value: AttributeValue) -> &mut Self {
        self.values.insert(name.into(), value);
        self
    }

    pub(super) fn finish(self) -> Change {
        let clauses = [("SET", self.set), ("REMOVE", self.remove)].into_iter().filter(|(_, parts)| !parts.is_empty());
        let update: Vec<_> = clauses.map(|(verb, parts)| format!("{verb} {}", parts.join(", "))).collect();
        Change { update: update.join(" "), condition: self.conditions.join(" AND "), values: self.values }
    }
}
