//! Shared locks, and several locks acquired together.

use std::{
    assert_matches,
    collections::HashSet,
    sync::{
        Barrier,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use tasklock::{
    FencingToken, FileLock,
    backend::{
        AcquireAllReply, AcquireReply, AsyncLock as _, Claim, Intent, Mode, ReleaseReply, RenewReply, Request,
        StepResult,
    },
    testing::Faulty,
};
use tasklock_tests::{
    local::{files, is_free, request},
    servers::Folder,
};
use tokio::runtime::Builder;

fn shared(key: &str) -> Request {
    let mut request = request(key, Intent::Try);
    request.mode = Mode::Shared;
    request
}

fn token(answer: StepResult<AcquireReply>) -> Option<FencingToken> {
    match answer.expect("an answer") {
        AcquireReply::Granted(grant) => Some(grant.token.expect("a token")),
        AcquireReply::Busy(_) | AcquireReply::NoMember => None,
    }
}

async fn release(store: &FileLock, request: &Request) {
    assert_eq!(store.release(&Claim::of(request)).await.unwrap(), ReleaseReply::Released);
}

/// Four readers acquire the lock at the same time.
#[test]
fn readers_never_have_the_same_token() {
    let folder = Folder::new();
    // The tokens are ahead of the clock, because the clock would hide most tokens that are granted twice.
    let ahead = format!("tasklock 1\ntoken {}\ncheck c19f479d60722457\n", 1_u64 << 62);
    std::fs::write(folder.file("doc.lock"), ahead).unwrap();
    let start = Barrier::new(4);
    let tokens: Vec<FencingToken> = thread::scope(|scope| {
        let readers: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    let store = files(folder.path());
                    start.wait();
                    let (mut tokens, mut held) = (Vec::new(), Vec::new());
                    while tokens.len() < 200 {
                        let request = shared("doc");
                        if let Some(token) = store.try_acquire_now(&request).and_then(token) {
                            assert!(tokens.last().is_none_or(|last| *last < token), "fencing tokens did not rise");
                            tokens.push(token);
                            held.push(request);
                        }
                        if held.len() > 5 {
                            held.drain(..).for_each(|request| drop(store.release_now(&Claim::of(&request))));
                        }
                    }
                    held.drain(..).for_each(|request| drop(store.release_now(&Claim::of(&request))));
                    tokens
                })
            })
            .collect();
        readers.into_iter().flat_map(|reader| reader.join().unwrap()).collect()
    });
    assert_eq!(tokens.iter().collect::<HashSet<_>>().len(), 800);
    assert!(is_free(folder.path()));
}

async fn all(store: &FileLock, requests: &[Request]) -> AcquireAllReply {
    store.extensions().acquire_all.expect("a power").try_acquire_all(requests).await.expect("an answer")
}

fn three() -> Vec<Request> {
    ["c", "a", "b"].map(|key| request(key, Intent::Try)).to_vec()
}

#[tokio::test]
async fn several_keys_are_acquired_all_or_none() {
    let folder = Folder::new();
    let (here, there) = (files(folder.path()), files(folder.path()));
    let (ours, theirs) = (three(), three());
    let AcquireAllReply::Granted(grants) = all(&here, &ours).await else { panic!("all are free") };
    for (request, grant) in ours.iter().zip(&grants) {
        let holder = there.inspect(&request.key).await.unwrap().holder.expect("a holder that other processes can read");
        assert_eq!((holder.owner.name(), holder.token), ("test", grant.token));
        assert!(holder.held.is_some() && holder.remaining.is_some());
    }
    let AcquireAllReply::Granted(again) = all(&here, &ours).await else { panic!("the same requests again") };
    let tokens = |grants: &[tasklock::backend::Grant]| grants.iter().map(|grant| grant.token).collect::<Vec<_>>();
    assert_eq!(tokens(&again), tokens(&grants));

    // One of three keys is held: no lock is acquired, and the answer has the position of the held key.
    release(&here, &ours[0]).await;
    release(&here, &ours[1]).await;
    let AcquireAllReply::Busy(busy) = all(&there, &theirs).await else { panic!("b is held") };
    let [(place, busy)] = &busy[..] else { panic!("{busy:?}") };
    assert_eq!((*place, busy.holder.as_ref().and_then(|holder| holder.token)), (2, grants[2].token));
    for request in &theirs[..2] {
        assert!(here.inspect(&request.key).await.unwrap().is_free(), "{} was not released", request.key);
        assert_eq!(there.release(&Claim::of(request)).await.unwrap(), ReleaseReply::NotHeld);
    }
    // A lock that the client already holds stays held if the others are not free.
    let own = request("a", Intent::Try);
    token(there.try_acquire(&own).await).expect("a free key");
    let mut with_own = three();
    with_own[1] = own.clone();
    assert_matches!(all(&there, &with_own).await, AcquireAllReply::Busy(_));
    release(&there, &own).await;
    release(&here, &ours[2]).await;
    let AcquireAllReply::Granted(_) = all(&there, &theirs).await else { panic!("all are free") };
    for request in &theirs {
        release(&there, request).await;
    }
    assert!(is_free(folder.path()));
}

#[tokio::test]
async fn a_call_for_several_keys_has_a_limit_and_leaves_nothing_after_an_error() {
    let folder = Folder::new();
    let store = files(folder.path());
    let most = store.extensions().acquire_all.unwrap().most();
    let too_many: Vec<_> = (0..=most).map(|n| request(&format!("k{n}"), Intent::Try)).collect();
    let error = store.extensions().acquire_all.unwrap().try_acquire_all(&too_many).await.unwrap_err();
    assert!(error.to_string().contains(&most.to_string()), "{error}");
    assert_matches!(all(&store, &too_many[1..]).await, AcquireAllReply::Granted(grants) if grants.len() == most);
    for request in &too_many[1..] {
        release(&store, request).await;
    }
    // If one key fails, the locks acquired before it are released.
    std::fs::create_dir(folder.file("b.lock")).unwrap();
    let requests = three();
    assert!(store.extensions().acquire_all.unwrap().try_acquire_all(&requests).await.is_err());
    assert!(store.inspect(&requests[1].key).await.unwrap().is_free());
    // A wrapper offers this extension, too.
    assert!(Faulty::new(store).0.extensions().acquire_all.is_some());
}

/// Two threads acquire the same locks in different orders.
#[test]
fn calls_for_several_keys_do_not_deadlock() {
    let folder = Folder::new();
    thread::scope(|scope| {
        for turn in 0..2 {
            let folder = &folder;
            scope.spawn(move || {
                let store = files(folder.path());
                let mut done = 0;
                while done < 50 {
                    let mut requests = three();
                    requests.rotate_left(turn);
                    match futures_executor::block_on(all(&store, &requests)) {
                        AcquireAllReply::Granted(_) => {
                            done += 1;
                            for request in &requests {
                                store.release_now(&Claim::of(request)).unwrap().unwrap();
                            }
                        }
                        AcquireAllReply::Busy(_) => thread::yield_now(),
                    }
                }
            });
        }
    });
    assert!(is_free(folder.path()));
}

/// The file of a released lock is used again. Its content still says that readers held the lock.
#[test]
fn no_reader_joins_a_writer_in_a_file_that_had_readers() {
    const ROUNDS: usize = 100_000;
    let folder = Folder::new();
    let (here, there) = (files(folder.path()), files(folder.path()));
    let writes = AtomicBool::new(false);
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            runtime().block_on(async {
                for _ in 0..ROUNDS {
                    let mut writer = request("doc", Intent::Try);
                    if token(here.try_acquire(&writer).await).is_none() {
                        continue;
                    }
                    writes.store(true, Ordering::SeqCst);
                    thread::yield_now();
                    writes.store(false, Ordering::SeqCst);
                    writer.mode = Mode::Shared;
                    assert_matches!(here.renew(&[Claim::of(&writer)]).await[..], [Ok(RenewReply::Held { .. })]);
                    release(&here, &writer).await;
                }
            });
        });
        let (there, writes, runtime) = (&there, &writes, &runtime);
        scope.spawn(move || {
            runtime().block_on(async {
                while !writer.is_finished() {
                    let reader = shared("doc");
                    if token(there.try_acquire(&reader).await).is_some() {
                        for _ in 0..10 {
                            assert!(!writes.load(Ordering::SeqCst), "a reader got the lock beside a writer");
                            thread::yield_now();
                        }
                        release(there, &reader).await;
                    }
                }
            });
        });
    });
    assert!(is_free(folder.path()));
}
