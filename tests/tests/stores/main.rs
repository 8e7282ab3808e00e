//! Tests of the file, socket and Redis backends, with real servers and processes.

mod file_conformance;
mod file_input;
mod file_lists;
mod file_loss;
mod file_modes;
mod file_processes;
mod file_values;
mod local_leftovers;
mod quorum_cancellation;
mod quorum_conformance;
mod quorum_faults;
mod quorum_input;
mod quorum_keeping;
mod quorum_processes;
mod quorum_scripts;
mod quorum_votes;
mod redis_admin;
mod redis_calls;
mod redis_cancellation;
mod redis_cluster;
mod redis_cluster_conformance;
mod redis_cluster_failover;
mod redis_cluster_many;
mod redis_cluster_pools;
mod redis_conformance;
mod redis_crowds;
mod redis_faults;
mod redis_format;
mod redis_handoff;
mod redis_holding;
mod redis_input;
mod redis_keeping;
mod redis_load;
mod redis_logins;
mod redis_modes;
mod redis_outage;
mod redis_pools;
mod redis_processes;
mod redis_releases;
mod redis_restricted;
mod redis_revocation;
mod redis_script_batches;
mod redis_scripts;
mod redis_sentinel;
mod redis_sets;
mod redis_tls;
mod redis_waiting;
mod socket_conformance;
mod socket_processes;
mod tls_certificates;

use std::alloc::System;

/// Counts the memory in use.
#[global_allocator]
static MEMORY: cap::Cap<System> = cap::Cap::new(System, usize::MAX);
