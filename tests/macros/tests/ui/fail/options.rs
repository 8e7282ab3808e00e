use tasklock::synchronized;

#[synchronized("job", tll = limit())]
async fn misspelt(job: u8) {}

#[synchronized("job", timeout = limit())]
async fn unknown(job: u8) {}

#[synchronized("job", expire = limit())]
async fn synonym(job: u8) {}

#[synchronized("job", min_hold = limit())]
async fn of_the_locker(job: u8) {}

#[synchronized("job", ttl = limit(), ttl = limit())]
async fn twice(job: u8) {}

#[synchronized("job", scope = "a", scope = module)]
async fn two_scopes(job: u8) {}

#[synchronized("job", ttl = 30)]
async fn number(job: u8) {}

#[synchronized("job", wait = "5s")]
async fn text(job: u8) {}

#[synchronized("job", wait = limit(), try_only)]
async fn wait_and_try(job: u8) {}

#[synchronized("job", wait = limit(), skip_if_locked)]
async fn wait_and_skip(job: u8) {}

#[synchronized("job", try_only, skip_if_locked)]
async fn try_and_skip(job: u8) {}

#[synchronized("job", key = "x")]
async fn two_kinds_of_key(job: u8) {}

#[synchronized("job", on_lost = cancel, blocking)]
fn cancel_blocking(job: u8) {}

#[synchronized("job", on_lost = abort)]
async fn unknown_word(job: u8) {}

#[synchronized("job", blocking = true)]
fn flag_with_value(job: u8) {}

#[synchronized("job", guard = job)]
async fn hiding(job: u8) {}

#[synchronized(key = "job:{job}")]
async fn a_template_as_expression(job: u8) {}

// Every mistake is told at once.
#[synchronized("jbo", tll = limit(), try_only, wait = 5)]
fn all_of_them(job: u8) -> u8 {
    job
}

fn main() {}
