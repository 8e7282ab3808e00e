//! Each release of tasklock beside the present code, on one store. `cargo xtask upgrade` builds the releases, and runs
//! these tests.

mod command;
mod groups;
mod migration;
mod peer;
mod scenarios;
mod stamps;
mod store;
mod tickets;
mod tolerance;

/// Runs scenarios on one kind of store: with each release that has them, and with both versions in both roles.
macro_rules! on {
    ($module:ident, $kind:ident, since $since:ident: $($scenario:ident)+) => {
        mod $module {
            $(
                #[tokio::test]
                async fn $scenario() {
                    for versions in crate::peer::Version::pairs(crate::peer::Since::$since) {
                        println!("first: {:?}, second: {:?}", versions[0], versions[1]);
                        let store = crate::store::Store::set_up(crate::store::Kind::$kind, &versions[0]).await;
                        let (mut first, mut second) = (store.start(&versions[0]).await, store.start(&versions[1]).await);
                        crate::scenarios::$scenario(&store, &mut first, &mut second).await;
                        first.finish().await;
                        second.finish().await;
                    }
                }
            )+
        }
    };
}

on! { files, Files, since First:
    a_holder_excludes_the_other_version sets_of_keys_exclude_each_other a_waiter_gets_the_lock versions_take_turns
    a_holder_is_shown_and_broken readers_share_a_lock values_are_read_whole a_tick_runs_once macros_build_equal_keys
}
on! { sockets, Sockets, since First:
    a_holder_excludes_the_other_version sets_of_keys_exclude_each_other a_waiter_is_notified versions_take_turns
    a_holder_is_shown_and_broken readers_share_a_lock values_are_read_whole a_tick_runs_once
    a_waiter_connects_to_the_holder
}
on! { redis, Redis, since First:
    a_holder_excludes_the_other_version sets_of_keys_exclude_each_other a_waiter_is_notified versions_take_turns
    a_holder_is_shown_and_broken readers_share_a_lock values_are_read_whole a_tick_runs_once permits_are_counted
    a_pool_is_shared
}
on! { quorum, Quorum, since First:
    a_holder_excludes_the_other_version sets_of_keys_exclude_each_other a_waiter_gets_the_lock versions_take_turns
    a_holder_is_shown_and_broken
}
on! { postgres, Postgres, since First:
    a_holder_excludes_the_other_version sets_of_keys_exclude_each_other a_waiter_is_notified versions_take_turns
    a_holder_is_shown_and_broken readers_share_a_lock values_are_read_whole a_tick_runs_once permits_are_counted
}
on! { dynamodb, DynamoDb, since First:
    a_holder_excludes_the_other_version sets_of_keys_exclude_each_other a_waiter_gets_the_lock versions_take_turns
    a_holder_is_shown_and_broken values_are_read_whole a_tick_runs_once
}
on! { rabbitmq, RabbitMq, since First:
    a_holder_excludes_the_other_version a_waiter_is_notified versions_take_turns
}
on! { file_jobs, Files, since Second: jobs_are_listed_with_details }
on! { redis_jobs, Redis, since Second: jobs_are_listed_with_details }
on! { postgres_jobs, Postgres, since Second: jobs_are_listed_with_details }
on! { dynamodb_jobs, DynamoDb, since Second: jobs_are_listed_with_details }

macro_rules! on_records {
    ($($module:ident, $kind:ident;)+) => {$(
        on! { $module, $kind, since Second:
            a_holder_excludes_the_other_version sets_of_keys_exclude_each_other a_waiter_gets_the_lock versions_take_turns
            a_holder_is_shown_and_broken readers_share_a_lock values_are_read_whole a_tick_runs_once permits_are_counted
            jobs_are_listed_with_details
        }
    )+};
}

on_records! { kubernetes, Kubernetes; s3, S3; mysql, MySql; etcd, Etcd; }
