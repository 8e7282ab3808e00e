//! The body takes a parameter that `on_error` names if it needs it, and is detached or the parameter is `mut`.

use async_trait::async_trait;
use tasklock::synchronized;

struct Json<T>(T);

struct Upload {
    id: u32,
    unsent: u32,
    _file: std::fs::File,
}

impl Upload {
    #[synchronized(key = "job", on_error = |_| self.id)]
    async fn mut_self(mut self) -> u32 {
        self.unsent = 0;
        self.unsent
    }

    #[synchronized(key = "job", on_error = |_| self.id)]
    async fn mut_boxed_self(mut self: Box<Self>) -> u32 {
        self.unsent = 0;
        self.unsent
    }

    #[synchronized(key = "job", detach, on_error = |_| self.id)]
    async fn detached_self(self) -> u32 {
        self.unsent
    }
}

#[synchronized(key = "job", on_error = |_| upload.id)]
async fn mut_name(mut upload: Upload) -> u32 {
    upload.unsent = 0;
    upload.unsent
}

#[synchronized(key = "job", on_error = |_| upload.id)]
async fn mut_in_a_pattern(Json(mut upload): Json<Upload>) -> u32 {
    upload.unsent = 0;
    upload.unsent
}

#[synchronized(key = "job", blocking, on_error = |_| upload.id)]
fn mut_blocking((mut upload, _): (Upload, u8)) -> u32 {
    upload.unsent = 0;
    upload.unsent
}

#[synchronized(key = "job", detach, on_error = |_| upload.id)]
async fn detached(upload: Upload) -> u32 {
    upload.unsent
}

#[synchronized(key = "job", detach, on_error = |_| upload.id)]
async fn detached_and_shadowed(upload: Upload) -> u32 {
    let upload = upload.unsent;
    upload
}

#[synchronized(key = "job", detach, on_error = |_| upload.id)]
async fn detached_in_a_range(upload: Upload) -> u32 {
    println!("{:?}", 0..upload.unsent);
    0
}

#[synchronized(key = "job", detach, on_error = |_| _permit.id)]
async fn detached_guard(_permit: Upload) -> u32 {
    0
}

#[async_trait]
trait Service {
    async fn mut_name(&self, upload: Upload) -> u32;
    async fn mut_in_a_pattern(&self, upload: Json<Upload>) -> u32;
    async fn detached(upload: Upload) -> u32;
}

#[async_trait]
impl Service for () {
    #[synchronized(key = "job", on_error = |_| upload.id)]
    async fn mut_name(&self, mut upload: Upload) -> u32 {
        upload.unsent = 0;
        upload.unsent
    }

    #[synchronized(key = "job", on_error = |_| upload.id)]
    async fn mut_in_a_pattern(&self, Json(mut upload): Json<Upload>) -> u32 {
        upload.unsent = 0;
        upload.unsent
    }

    #[synchronized(key = "job", detach, on_error = |_| upload.id)]
    async fn detached(upload: Upload) -> u32 {
        upload.unsent
    }
}

fn main() {}
