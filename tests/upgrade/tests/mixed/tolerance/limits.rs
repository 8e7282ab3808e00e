//! The cells that the present code need not pass. The manual's page "Limits of single stores" states them for users.

use super::{
    cell::{Cell, Row::*},
    network::Fault::*,
};
use crate::store::Kind::{self, *};

pub(super) fn is_limit(kind: Kind, Cell { row, fault, .. }: Cell) -> bool {
    let delay = if let OneSlow(delay) | AllSlow(delay) = fault { delay.as_secs_f64() } else { 0.0 };
    let exceeds_timeout = match kind {
        DynamoDb => delay > 3.0,
        Postgres | Etcd => delay > 5.0,
        _ => false,
    };
    match (kind, row, fault) {
        // The lag of a stamp shortens the lease.
        (DynamoDb, Keep, AllSlow(_)) if delay > 9.0 => true,
        (DynamoDb, KeepWithGrace, AllSlow(_)) if delay > 4.5 => true,
        // Without a read, the write would time out and still arrive. But a swap needs that read to find a dead connection.
        (DynamoDb, JobEnd, AllSlow(_)) if exceeds_timeout => true,

        // A swap or a break is never retried, so it needs an earlier request that finds the dead connection.
        (DynamoDb, Swap, Closed | Silent | OneSlow(_)) | (MySql, Swap | Break, Closed) => false,
        (_, Swap | Break, Closed | Silent) => true,
        // The client leaves a connection that is slow if a new one answers.
        (Etcd, Swap | Break, OneSlow(_)) => true,
        (_, Swap | Break, _) | (_, Acquire | Try | Release, AllSlow(_)) if exceeds_timeout => true,
        (Etcd, Keep | KeepWithGrace, AllSlow(_)) | (Postgres, JobEnd, AllSlow(_)) => exceeds_timeout,

        // One unanswered request takes the whole time of the call.
        (Kubernetes | MySql | RabbitMq, Acquire | Try, Silent) => true,
        (Postgres | S3 | MySql | RabbitMq, Release, Silent) => true,
        // The lock ends with its connection, and a try takes several requests.
        (RabbitMq, Keep | KeepWithGrace, Closed | Silent) | (RabbitMq, Try, AllSlow(_)) => true,
        _ => false,
    }
}
