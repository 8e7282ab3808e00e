//! The stored result of a part: its figures, the date and the machine.

use std::{
    fs,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use crate::{report::Part, subject::Failure};

#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    pub name: String,
    pub date: String,
    pub machine: String,
    /// The number of cores that other processes used, just before or just after the run. The higher value counts.
    pub taken: f64,
    /// The length of the run.
    pub seconds: u64,
    pub is_quick: bool,
    pub part: Part,
}

impl Record {
    /// Runs a part.
    pub fn make(name: &str, is_quick: bool, run: impl FnOnce() -> Result<Part, Failure>) -> Result<Self, Failure> {
        let (before, started) = (taken()?, Instant::now());
        let part = run()?;
        let seconds = started.elapsed().as_secs();
        let date = Command::new("date").args(["--utc", "+%Y-%m-%d"]).output()?;
        Ok(Record {
            name: name.to_owned(),
            date: String::from_utf8_lossy(&date.stdout).trim().to_owned(),
            machine: machine()?,
            taken: before.max(taken()?),
            seconds,
            is_quick,
            part,
        })
    }

    #[cfg(test)]
    pub fn of(tables: Vec<crate::report::Table>) -> Self {
        let [name, date, machine] = ["redis", "2026-12-25", "2 cores"].map(str::to_owned);
        Record { name, date, machine, taken: 0.0, seconds: 60, is_quick: false, part: Part::new(tables, "") }
    }

    pub fn write(&self, folder: &Path) -> Result<(), Failure> {
        fs::create_dir_all(folder)?;
        let path = folder.join(format!("{}.json", self.name));
        fs::write(&path, serde_json::to_string_pretty(self)?)?;
        println!("written to {}", path.display());
        Ok(())
    }

    /// Reads the stored result of a part. Returns `None` if the part was never measured.
    pub fn read(folder: &Path, name: &str) -> Result<Option<Self>, Failure> {
        let path = folder.join(format!("{name}.json"));
        if !path.exists() {
            return Ok(None);
        }
        let record = serde_json::from_str(&fs::read_to_string(&path)?);
        Ok(Some(record.map_err(|e| format!("{}: {e}; measure this part again, or delete the file", path.display()))?))
    }

    /// A reason not to trust the figures, as a sentence.
    pub fn doubt(&self) -> Option<String> {
        if self.is_quick {
            return Some("A quick run: the figures mean nothing.".to_owned());
        }
        (self.taken > 0.1).then(|| format!("Other programs used {:.1} cores.", self.taken))
    }
}

fn machine() -> Result<String, Failure> {
    let cores = thread::available_parallelism()?;
    let text = fs::read_to_string("/proc/cpuinfo")?;
    let model = text.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    let build = if cfg!(debug_assertions) { ", in a debug build" } else { "" };
    Ok(format!("{cores} cores of {}{build}", model.map_or("an unnamed processor", |(_, name)| name.trim())))
}

/// The number of cores that other processes use. This process sleeps meanwhile.
fn taken() -> Result<f64, Failure> {
    let before = ticks()?;
    thread::sleep(Duration::from_secs(1));
    let after = ticks()?;
    let all = (after.0 - before.0).max(1.0);
    Ok((after.1 - before.1) / all * thread::available_parallelism()?.get() as f64)
}

/// The ticks of all cores since the start of the machine: the total, and the busy ones.
fn ticks() -> Result<(f64, f64), Failure> {
    let text = fs::read_to_string("/proc/stat")?;
    let line = text.lines().next().unwrap_or_default();
    // user, nice, system, idle, iowait, irq, softirq, steal. The fields after these are included in the first two.
    let ticks = line.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    let [_, _, _, idle, waiting, ..] = ticks[..] else { return Err("/proc/stat is too short".into()) };
    let all = ticks.iter().sum::<f64>();
    Ok((all, all - idle - waiting))
}
