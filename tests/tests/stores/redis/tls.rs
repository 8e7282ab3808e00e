//! Certificates that cannot be verified, and certificates that change on disk while clients run.

use std::{fs, path::PathBuf};

use tasklock::{
    Locker, RedisConfig, connect, connector,
    redis::{Client, TlsCertificates, Value},
};
use tasklock_tests::{
    eventually, logged,
    servers::{Folder, PATIENCE, RedisServer, RedisSettings, free_port, make_own_authority},
    soon,
};

/// A server that requires client certificates, a sentinel that names it, and the files that clients use for both.
struct Scene {
    server: RedisServer,
    sentinel: RedisServer,
    folder: Folder,
}

impl Scene {
    fn start() -> Self {
        let arguments = ["--tls-auth-clients", "yes"].map(str::to_owned).to_vec();
        let server = RedisServer::with(RedisSettings { tls: true, arguments, ..RedisSettings::default() });
        // The sentinel cannot connect to the server, so it never replaces it.
        let watch = format!(
            "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\n\
             sentinel monitor mymaster localhost {} 2\n",
            server.tls_port()
        );
        let settings = RedisSettings { tls: true, sentinel: Some(watch), ..RedisSettings::default() };
        let scene = Scene { server, sentinel: RedisServer::with(settings), folder: Folder::new() };
        scene.write_files();
        scene
    }

    /// Writes the current certificates of the servers to the files of the clients.
    fn write_files(&self) {
        let authorities = [&self.server, &self.sentinel].map(|server| server.certificate_file("ca.pem")).concat();
        fs::write(self.file("ca"), authorities).unwrap();
        fs::write(self.file("cert"), self.server.certificate_file("server.pem")).unwrap();
        fs::write(self.file("key"), self.server.certificate_file("server.key")).unwrap();
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.file(name)
    }

    /// Returns a client that connects directly, and one that connects through the sentinel.
    async fn clients(&self) -> [Locker; 2] {
        let client = async |scheme: &str, port: u16| {
            let [ca, cert, key] = ["ca", "cert", "key"].map(|name| self.file(name).display().to_string());
            let url = format!("{scheme}://localhost:{port}?ca={ca}&cert={cert}&key={key}");
            connector(url).await.unwrap().patience(PATIENCE).build().unwrap()
        };
        [client("rediss", self.server.tls_port()).await, client("rediss-sentinel", self.sentinel.tls_port()).await]
    }
}

async fn works(lock: &Locker) {
    soon("the client works", lock.acquire("job")).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn new_certificates_are_used_at_the_next_connection() {
    let scene = Scene::start();
    let clients = scene.clients().await;
    scene.server.stop();
    scene.server.renew_certificates();
    scene.write_files();
    scene.server.restart();
    for client in &clients {
        works(client).await;
    }
}

#[tokio::test]
async fn the_last_good_certificates_are_used_while_the_files_are_broken() {
    let scene = Scene::start();
    let clients = scene.clients().await;
    let half = fs::read(scene.file("ca")).unwrap()[..500].to_vec();
    let key_of_another = scene.sentinel.certificate_file("server.key");
    for (file, content) in
        [("ca", Some(Vec::new())), ("ca", Some(half)), ("cert", None), ("key", None), ("key", Some(key_of_another))]
    {
        match &content {
            Some(content) => fs::write(scene.file(file), content).unwrap(),
            None => fs::remove_file(scene.file(file)).unwrap(),
        }
        let (seen, _gathering) = logged();
        for kind in ["normal", "pubsub"] {
            let _: Value = scene.server.ask(&["CLIENT", "KILL", "TYPE", kind]).await;
        }
        for client in &clients {
            works(client).await;
        }
        let path = scene.file(file).display().to_string();
        eventually("the log has a warning", async || seen.count("last valid certificates") > 0).await;
        assert!(seen.count(&path) > 0, "the warning must name the file: {:?}", seen.lines());
        scene.write_files();
    }
}

#[tokio::test]
async fn the_check_of_the_certificate_can_be_turned_off() {
    let server = RedisServer::with(RedisSettings { tls: true, ..RedisSettings::default() });
    let url = format!("rediss://127.0.0.1:{}", server.tls_port());
    for end in ["#insecure", "/0#insecure", "?ssl_cert_reqs=none", "?ssl_cert_reqs=CERT_NONE", "?skip_verify=true"] {
        let (log, _gathering) = logged();
        works(&connect(format!("{url}{end}")).await.unwrap()).await;
        assert_eq!(log.count("is not verified"), 1, "{end}: {:?}", log.lines());
    }
    let by_address = server.tls_url().replace("localhost", "127.0.0.1").replace("?ca=", "?ssl_ca_certs=");
    works(&connect(format!("{by_address}&ssl_check_hostname=False")).await.unwrap()).await;
    for url in [format!("{url}?ssl_cert_reqs=required"), format!("{url}?ssl_check_hostname=false"), by_address] {
        let error = connect(&url).await.unwrap_err();
        assert!(!error.is_retryable() && error.to_string().contains("`ca=`"), "{url}: {error}");
    }
}

#[tokio::test]
async fn a_certificate_that_is_its_own_authority_is_trusted() {
    let folder = Folder::new();
    make_own_authority(&folder, "own", "redis");
    let [cert, key] = ["own.pem", "own.key"].map(|name| folder.file(name).display().to_string());
    let arguments = ["--tls-cert-file", &cert, "--tls-key-file", &key].map(str::to_owned).to_vec();
    let server = RedisServer::with(RedisSettings { tls: true, arguments, ..RedisSettings::default() });
    works(&connect(format!("rediss://localhost:{}?ca={cert}", server.tls_port())).await.unwrap()).await;
}

#[tokio::test]
async fn a_missing_certificate_of_the_client_is_a_permanent_error() {
    let scene = Scene::start();
    let error = connect(scene.server.tls_url()).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("`cert=`"), "{error}");
    let [cert, key] = ["cert", "key"].map(|name| scene.file(name).display().to_string());
    works(&connect(format!("{}&ssl_certfile={cert}&ssl_keyfile={key}", scene.server.tls_url())).await.unwrap()).await;
}

#[tokio::test]
async fn a_client_of_the_caller_keeps_its_tls() {
    let server = RedisServer::with(RedisSettings { tls: true, ..RedisSettings::default() });
    let certificates = TlsCertificates { client_tls: None, root_cert: Some(server.certificate_file("ca.pem")) };
    let client = Client::build_with_tls(format!("rediss://localhost:{}", server.tls_port()), certificates).unwrap();
    let lock = Locker::new(RedisConfig::from_client(client).connect().await.unwrap()).unwrap();
    works(&lock).await;
    assert!(lock.capabilities().notifies);
}

#[tokio::test]
async fn a_huge_file_is_refused() {
    let folder = Folder::new();
    fs::File::create(folder.file("huge")).unwrap().set_len(1 << 30).unwrap();
    for parameter in ["ca", "password_file"] {
        let error =
            connect(format!("rediss://localhost:{}?{parameter}={}", free_port(), folder.file("huge").display())).await;
        assert!(error.as_ref().is_err_and(|e| !e.is_retryable() && e.to_string().contains("limit")), "{error:?}");
    }
}
