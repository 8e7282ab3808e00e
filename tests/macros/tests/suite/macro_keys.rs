//! The keys that `#[synchronized]` builds from its literals.

#![allow(clippy::unwrap_used, clippy::future_not_send)]

use std::{assert_matches, sync::Arc};

use tasklock::{LockError, LockKey, Locker, MemoryLock, keys::Key, synchronized};

fn locker() -> Locker {
    Locker::new(MemoryLock::new()).unwrap()
}

/// The key of the lock that the caller holds.
fn held() -> String {
    tasklock::current().expect("a lock is held").key().to_string()
}

/// Runs the call with a new locker. Returns the key that the call locked.
async fn name_of(call: impl Future<Output = Result<String, LockError>>) -> String {
    tasklock::scope(locker(), call).await.unwrap()
}

#[derive(Clone, LockKey)]
struct Req {
    job: u32,
    doc: Doc,
    r#type: &'static str,
}

#[derive(Clone, LockKey)]
struct Doc {
    #[lock_key]
    name: String,
    _body: Vec<u8>,
}

fn req() -> Req {
    Req { job: 7, doc: Doc { name: "a/b".into(), _body: vec![] }, r#type: "pdf" }
}

#[tokio::test]
async fn a_parameter() {
    #[synchronized("team")]
    async fn f(team: &str) -> Result<String, LockError> {
        Ok(held())
    }
    assert_eq!(name_of(f("acme")).await, "team=acme");
    assert_eq!(name_of(f("a,b=c")).await, "team=a,b=c");
}

#[tokio::test]
async fn fields_of_a_parameter() {
    #[synchronized("req.doc.name")]
    async fn field(req: &Req) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized("pair.1")]
    async fn element(pair: (u8, u8)) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized("req.type", "type")]
    async fn raw(req: &Req, r#type: u8) -> Result<String, LockError> {
        Ok(held())
    }
    assert_eq!(name_of(field(&req())).await, "req.doc.name=a/b");
    assert_eq!(name_of(element((1, 2))).await, "pair.1=2");
    assert_eq!(name_of(raw(&req(), 1)).await, "req.type=pdf,type=1");
}

#[tokio::test]
async fn several_keys_are_one_lock() {
    #[synchronized("team", "req.job")]
    async fn two(team: &str, req: &Req) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized("a:{team}", "job", "b:{team}", "b:{job}", "job")]
    async fn mixed(team: &str, job: u8) -> Result<String, LockError> {
        Ok(held())
    }
    assert_eq!(name_of(two("acme", &req())).await, "team=acme,req.job=7");
    assert_eq!(name_of(mixed("x", 1)).await, "a:x,job=1,b:x,b:1,job=1");
}

/// The macro builds the same key as `format!`. So functions and callers of `acquire` exclude each other.
#[tokio::test]
async fn keys_are_what_format_writes() {
    #[synchronized("team", try_only)]
    async fn parameter(team: &str) -> Result<(), LockError> {
        Ok(())
    }
    #[synchronized("team", "job", try_only)]
    async fn parameters(team: &str, job: u32) -> Result<(), LockError> {
        Ok(())
    }
    #[synchronized("team:{team}-{job}", try_only)]
    async fn template(team: &str, job: u32) -> Result<(), LockError> {
        Ok(())
    }
    let locker = locker();
    for team in ["acme", "a b", "a:1,b=c/d%20", "Zoë"] {
        let by_hand = [format!("team={team}"), format!("team={team},job=7"), format!("team:{team}-7")];
        let _guards = locker.all(by_hand).acquire().await.unwrap();
        tasklock::scope(locker.clone(), async {
            for call in [parameter(team).await, parameters(team, 7).await, template(team, 7).await] {
                assert_matches!(call, Err(LockError::Held { .. }), "{team}: {call:?}");
            }
        })
        .await;
    }
}

#[tokio::test]
async fn doubled_braces_are_literal_braces() {
    #[synchronized("{{{job}}}")]
    async fn f(job: u8) -> Result<String, LockError> {
        Ok(held())
    }
    assert_eq!(name_of(f(5)).await, "{5}");
}

#[tokio::test]
async fn fields_of_self() {
    struct Service {
        tenant: String,
        inner: Arc<Req>,
    }
    impl Service {
        #[synchronized("self.tenant")]
        async fn by_ref(&self) -> Result<String, LockError> {
            Ok(held())
        }
        #[synchronized("{self.tenant}/{self.inner.job}")]
        async fn by_mut(&mut self) -> Result<String, LockError> {
            self.tenant.push('!');
            Ok(held())
        }
        #[synchronized("self.tenant", "job")]
        async fn by_value(self, job: u8) -> Result<String, LockError> {
            drop(self.tenant);
            Ok(held())
        }
        #[synchronized("self.tenant")]
        async fn by_arc(self: Arc<Self>) -> Result<String, LockError> {
            Ok(held())
        }
    }
    let service = || Service { tenant: "acme".into(), inner: Arc::new(req()) };
    assert_eq!(name_of(service().by_ref()).await, "self.tenant=acme");
    assert_eq!(name_of(service().by_mut()).await, "acme/7");
    assert_eq!(name_of(service().by_value(1)).await, "self.tenant=acme,job=1");
    assert_eq!(name_of(Arc::new(service()).by_arc()).await, "self.tenant=acme");
}

#[tokio::test]
async fn self_itself() {
    #[derive(LockKey)]
    struct Tenant(&'static str);
    impl Tenant {
        #[synchronized("tenant:{self}")]
        async fn f(&self) -> Result<String, LockError> {
            Ok(held())
        }
    }
    assert_eq!(name_of(Tenant("acme").f()).await, "tenant:acme");
}

#[tokio::test]
async fn structs_use_only_their_chosen_fields() {
    #[synchronized("doc")]
    async fn by_value(doc: Doc) -> Result<String, LockError> {
        drop(doc);
        Ok(held())
    }
    #[synchronized("doc")]
    async fn by_ref(doc: &Doc) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized("doc")]
    async fn by_mut(doc: &mut Doc) -> Result<String, LockError> {
        doc.name.clear();
        Ok(held())
    }
    #[synchronized("doc")]
    async fn by_arc(doc: Arc<Doc>) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized("doc")]
    async fn by_generic<T: LockKey>(doc: T) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized("doc")]
    async fn by_generic_ref<T: LockKey + ?Sized>(doc: &T) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized("doc")]
    async fn by_impl(doc: &impl LockKey) -> Result<String, LockError> {
        Ok(held())
    }
    let doc = || req().doc;
    let expected = "doc=(name=a/b)";
    assert_eq!(name_of(by_value(doc())).await, expected);
    assert_eq!(name_of(by_ref(&doc())).await, expected);
    assert_eq!(name_of(by_mut(&mut doc())).await, expected);
    assert_eq!(name_of(by_arc(Arc::new(doc()))).await, expected);
    assert_eq!(name_of(by_generic(doc())).await, expected);
    assert_eq!(name_of(by_generic_ref(&doc())).await, expected);
    assert_eq!(name_of(by_impl(&doc())).await, expected);
}

#[tokio::test]
async fn references_of_any_depth() {
    #[synchronized("one", "two", "three", "four")]
    async fn f(one: &&str, two: Box<str>, three: Arc<String>, four: &mut u8) -> Result<String, LockError> {
        Ok(held())
    }
    let mut four = 4;
    let call = f(&"1", "2".into(), Arc::new("3".into()), &mut four);
    assert_eq!(name_of(call).await, "one=1,two=2,three=3,four=4");
}

#[tokio::test]
async fn names_bound_by_patterns() {
    struct Path<T>(T);
    #[synchronized("job", "team", "first", "whole")]
    async fn f(
        Path(job): Path<u32>,
        Doc { name: team, .. }: &Doc,
        [first, ..]: [u8; 2],
        whole @ _rest: u8,
        _: u8,
    ) -> Result<String, LockError> {
        Ok(held())
    }
    let doc = req().doc;
    let call = f(Path(1), &doc, [2, 3], 4, 5);
    assert_eq!(name_of(call).await, "job=1,team=a/b,first=2,whole=4");
}

#[tokio::test]
async fn a_key_by_expression() {
    #[synchronized(key = format!("job:{}", job + 1))]
    async fn computed(job: u32) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized(key = "all of them")]
    async fn constant() -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized(key = key)]
    async fn given(key: &str) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized(key = text)]
    async fn moved(text: String) -> Result<String, LockError> {
        assert_eq!(text, held());
        Ok(text)
    }
    struct Service {
        key: String,
    }
    impl Service {
        #[synchronized(key = self.key)]
        async fn field(&self) -> Result<String, LockError> {
            Ok(held())
        }
    }
    assert_eq!(name_of(computed(1)).await, "job:2");
    assert_eq!(name_of(constant()).await, "all of them");
    assert_eq!(name_of(given("x")).await, "x");
    assert_eq!(name_of(moved("x".into())).await, "x");
    assert_eq!(name_of(Service { key: "x".into() }.field()).await, "x");
    assert_matches!(tasklock::scope(locker(), given("")).await, Err(LockError::InvalidKey(_)));
}

#[tokio::test]
async fn a_key_too_long_is_an_error() {
    #[synchronized("text")]
    async fn f(text: &str) -> Result<String, LockError> {
        Ok(held())
    }
    let text = "x".repeat(1000);
    let refused = tasklock::scope(locker(), f(&text)).await.unwrap_err();
    assert_matches!(refused, LockError::InvalidKey(_));
}

mod scopes {
    use super::*;

    #[synchronized("job", scope = "billing desk")]
    async fn named(job: u8) -> Result<String, LockError> {
        Ok(held())
    }

    #[synchronized("job", scope = module)]
    async fn module(job: u8) -> Result<String, LockError> {
        Ok(held())
    }

    #[synchronized("job", scope = function)]
    async fn function(job: u8) -> Result<String, LockError> {
        Ok(held())
    }

    #[synchronized("job:{job}", scope = "jobs")]
    async fn template(job: u8) -> Result<String, LockError> {
        Ok(held())
    }

    #[synchronized(key = format!("job:{job}"), scope = "jobs")]
    async fn expression(job: u8) -> Result<String, LockError> {
        Ok(held())
    }

    #[synchronized(key = key, scope = "jobs", guard = lease)]
    async fn prefixed(key: Key) -> Result<Key, LockError> {
        Ok(lease.key().clone())
    }

    #[synchronized("job", scope = function)]
    async fn r#final(job: u8) -> Result<String, LockError> {
        Ok(held())
    }

    /// The key begins with the locker's prefix, once, and then the scope.
    #[tokio::test]
    async fn scopes_follow_the_prefix() {
        let locker = Locker::builder(MemoryLock::new()).prefix("app").build().unwrap();
        let key = locker.acquire("x").await.unwrap().key().clone();
        assert_eq!(key.as_str(), "app:x");
        let key = tasklock::scope(locker, prefixed(key)).await.unwrap();
        assert_eq!(key.as_str(), "app:jobs/x");
    }

    #[tokio::test]
    async fn scopes_precede_the_key() {
        assert_eq!(name_of(r#final(1)).await, "suite::macro_keys::scopes::final/job=1");
        assert_eq!(name_of(named(1)).await, "billing desk/job=1");
        assert_eq!(name_of(module(1)).await, "suite::macro_keys::scopes/job=1");
        assert_eq!(name_of(function(1)).await, "suite::macro_keys::scopes::function/job=1");
        assert_eq!(name_of(template(1)).await, "jobs/job:1");
        assert_eq!(name_of(expression(1)).await, "jobs/job:1");
    }
}

#[tokio::test]
async fn functions_that_name_the_same_parameter_share_the_lock() {
    #[synchronized("job", try_only)]
    async fn one(job: u8) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized("job", try_only, scope = "other")]
    async fn apart(job: u8) -> Result<String, LockError> {
        Ok(held())
    }
    #[synchronized("job")]
    async fn outer(job: u8) -> Result<(), LockError> {
        // Within one task, these calls would fail as a deadlock.
        let locker = LOCKER.with(Clone::clone);
        let same = tokio::spawn(tasklock::scope(locker.clone(), one(1)));
        let other_value = tokio::spawn(tasklock::scope(locker.clone(), one(2)));
        let other_scope = tokio::spawn(tasklock::scope(locker, apart(1)));
        assert!(same.await.unwrap().unwrap_err().is_contended());
        assert_eq!(other_value.await.unwrap()?, "job=2");
        assert_eq!(other_scope.await.unwrap()?, "other/job=1");
        Ok(())
    }
    tokio::task_local!(static LOCKER: Locker);
    let locker = locker();
    let call = tasklock::scope(locker.clone(), outer(1));
    LOCKER.scope(locker, call).await.unwrap();
}

/// A macro generates the function. The parameter and the key literal come from different places.
#[tokio::test]
async fn names_from_a_macro() {
    macro_rules! locked {
        ($name:ident, $key:literal, $param:ident) => {
            #[synchronized($key)]
            async fn $name($param: u8) -> Result<String, LockError> {
                Ok(held())
            }
        };
        ($name:ident) => {
            #[synchronized("job")]
            async fn $name(job: u8) -> Result<String, LockError> {
                Ok(held())
            }
        };
    }
    /// The body comes as one fragment.
    macro_rules! with_body {
        ($name:ident $body:block) => {
            #[synchronized("job")]
            async fn $name(job: u8) -> Result<String, LockError> $body
        };
    }
    locked!(given, "job", job);
    locked!(inside);
    with_body!(fragment { Ok(held()) });
    assert_eq!(name_of(fragment(3)).await, "job=3");
    assert_eq!(name_of(given(1)).await, "job=1");
    assert_eq!(name_of(inside(2)).await, "job=2");
}
