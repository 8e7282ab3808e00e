//! A service of actix-web that charges an account in a detached body, which finishes even if the client disconnects.
//!
//! A detached body must be `Send`, so it cannot capture the `HttpRequest`. Extract the values that you need first.

use std::time::Duration;

use actix_web::{web, App, HttpResponse, HttpServer};
use tasklock::Locker;
use tokio::runtime::Handle;

async fn charge(lock: web::Data<Locker>, account: web::Path<String>) -> HttpResponse {
    let key = format!("account={account}");
    let body = async move {
        tokio::time::sleep(Duration::from_secs(2)).await; // begin, read, write, commit
        println!("{account} is charged");
    };
    match lock.synchronized_detached(key, body).await {
        Ok(()) => HttpResponse::NoContent().finish(),
        Err(error) if error.is_retryable() => HttpResponse::ServiceUnavailable().finish(),
        Err(error) => {
            eprintln!("{error}");
            HttpResponse::InternalServerError().finish()
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The runtime of a worker ends when the server stops, so the locker and its detached bodies use that of `main`.
    let builder = tasklock::connector("memory:").await?;
    let lock = builder.wait(Duration::from_secs(5)).detach_on(Handle::current()).build()?;

    let shared = web::Data::new(lock.clone());
    let app = move || App::new().app_data(shared.clone()).route("/accounts/{account}/charge", web::post().to(charge));
    HttpServer::new(app).bind("127.0.0.1:3000")?.run().await?;
    lock.shutdown().await; // waits for detached bodies
    Ok(())
}
