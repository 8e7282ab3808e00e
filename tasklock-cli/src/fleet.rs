//! Shows the owners of shards, and the shares of the instances: `fleet`.

use std::time::Duration;

use serde_json::{Value, json};
use tasklock::{
    __private::jobs::{Listed, Notice, Overview},
    Locker,
    inspect::Holder,
};
use tokio::time::{Instant, sleep};

use crate::{
    args::Fleet,
    exit::Failure,
    output::{print, short_duration},
    show::holder_object,
    table::{Column, Table},
};

/// `tasklock fleet`. With `--check`, the exit status is 1 if a shard has no owner.
pub(crate) async fn show(lock: &Locker, wanted: &Fleet) -> Result<u8, Failure> {
    let read = || Overview::read(lock.key(&wanted.key), wanted.count);
    let mut fleet = read().await?;
    let mut unowned = unowned_shards(&fleet);

    // A shard that moves is free for a moment. So the check counts only the shards that are free each time.
    let end = Instant::now() + fleet.round * 2;
    while wanted.check && !unowned.is_empty() && !fleet.instances.is_empty() && Instant::now() < end {
        sleep(fleet.round / 2).await;
        fleet = read().await?;
        let still_unowned = unowned_shards(&fleet);
        unowned.retain(|shard| still_unowned.contains(shard));
    }

    if let (Some(assumed), Some(stated)) = (wanted.count, fleet.stated_count)
        && assumed != stated
    {
        say!("warning: --count is {assumed}, but the instances of {:?} use a count of {stated}", wanted.key);
    }
    if !wanted.check {
        warn_of_duplicate_owners(&fleet);
    }
    let problem = problem(&wanted.key, &fleet, &unowned);
    let waiting = waiting(&fleet).map(|waiting| format!("; {waiting}")).unwrap_or_default();
    let text = match (wanted.output.json, wanted.check, &problem) {
        (true, ..) => format!("{}\n", object(&wanted.key, &fleet, &unowned)),
        (false, true, Some(problem)) => format!("FAILED: {problem}{waiting}\n"),
        (false, true, None) => format!("OK: all {} shards have an owner{waiting}\n", fleet.shards.len()),
        (false, false, _) => tables(&fleet, problem.as_deref()),
    };
    let printed = print(&text);
    if wanted.check && problem.is_some() { Ok(1) } else { printed }
}

fn unowned_shards(fleet: &Overview) -> Vec<usize> {
    (0..fleet.shards.len()).filter(|shard| fleet.shards[*shard].is_none()).collect()
}

fn warn_of_duplicate_owners(fleet: &Overview) {
    let living = || fleet.instances.iter().filter(|instance| instance.is_living).map(|instance| &instance.holder.owner);
    if let Some(owner) = living().find(|owner| living().filter(|other| other == owner).count() > 1) {
        say!(
            "warning: several instances are named {owner} and have the same host and process ID, so their shard counts are \
             estimates: give them different names, for example with --name"
        );
    }
}

/// Lists the instances that are waiting because their shard count differs from the fleet's.
fn waiting(fleet: &Overview) -> Option<String> {
    let describe = |notice: &Notice| format!("{} (count {})", notice.holder.owner, notice.count);
    let names: Vec<_> = fleet.waiting.iter().map(describe).collect();
    (!names.is_empty()).then(|| format!("waiting with another count: {}", names.join(", ")))
}

fn problem(key: &str, fleet: &Overview, unowned: &[usize]) -> Option<String> {
    let is_idle = fleet.instances.is_empty() && unowned.len() == fleet.shards.len();
    if is_idle && !fleet.waiting.is_empty() {
        Some(format!("the count of {key:?} is changing, and no shard has an owner yet"))
    } else if is_idle {
        Some(format!("no instance runs the shards of {key:?}"))
    } else if fleet.shards.is_empty() {
        Some(format!("the instances of {key:?} are too old to state their count: add --count"))
    } else if unowned.is_empty() {
        None
    } else {
        let numbers: Vec<_> = unowned.iter().map(usize::to_string).collect();
        Some(format!("{} of {} shards have no owner: {}", unowned.len(), fleet.shards.len(), numbers.join(", ")))
    }
}

fn object(key: &str, fleet: &Overview, unowned: &[usize]) -> Value {
    let instance = |instance: &Listed| {
        json!({
            "holder": holder_object(&instance.holder),
            "living": instance.is_living,
            "shards": instance.shards,
            "share": instance.share,
            "limit": instance.limit,
        })
    };
    let shard =
        |(shard, holder): (usize, Option<&Holder>)| json!({ "shard": shard, "holder": holder.map(holder_object) });
    let waiting = |notice: &Notice| json!({ "holder": holder_object(&notice.holder), "count": notice.count });
    json!({
        "key": key,
        "count": (!fleet.shards.is_empty()).then_some(fleet.shards.len()),
        "instances": fleet.instances.iter().map(instance).collect::<Value>(),
        "shards": fleet.shards.iter().map(Option::as_deref).enumerate().map(shard).collect::<Value>(),
        "unowned": unowned,
        "waiting": fleet.waiting.iter().map(waiting).collect::<Value>(),
    })
}

fn tables(fleet: &Overview, problem: Option<&str>) -> String {
    use Column::{Name, Number, Text};
    let time = |time: Option<Duration>| time.map_or_else(|| "?".to_owned(), short_duration);
    let if_count_is_known = |number: usize| if fleet.shards.is_empty() { "?".to_owned() } else { number.to_string() };
    let mut parts = Vec::new();

    let columns =
        [("INSTANCE", Name), ("AGE", Number), ("OWNS", Number), ("SHARE", Number), ("LIMIT", Number), ("STATE", Text)];
    let mut instances = Table::new(columns);
    for instance in &fleet.instances {
        let cells = [
            instance.holder.owner.name().to_owned(),
            time(instance.holder.held),
            if_count_is_known(instance.shards.len()),
            if_count_is_known(instance.share),
            instance.limit.map_or_else(|| "-".to_owned(), |limit| limit.to_string()),
            if instance.is_living { "living" } else { "silent" }.to_owned(),
        ];
        instances.add(cells, []);
    }
    for Notice { holder, count } in &fleet.waiting {
        let state = format!("waiting with count {count}");
        let cells = [holder.owner.name(), &time(holder.held), "0", "0", "-", &state];
        instances.add(cells.map(str::to_owned), []);
    }
    let has_instances = !fleet.instances.is_empty() || !fleet.waiting.is_empty();
    parts.extend(has_instances.then(|| instances.to_string()));

    let mut shards = Table::new([("SHARD", Number), ("HELD", Number), ("OWNER", Name)]);
    for (shard, holder) in fleet.shards.iter().enumerate() {
        let cells = match holder {
            Some(holder) => [shard.to_string(), time(holder.held), holder.owner.name().to_owned()],
            None => [shard.to_string(), "-".to_owned(), "none".to_owned()],
        };
        shards.add(cells, []);
    }
    parts.extend((!fleet.shards.is_empty()).then(|| shards.to_string()));

    parts.extend(problem.map(|problem| format!("{problem}\n")));
    parts.join("\n")
}
