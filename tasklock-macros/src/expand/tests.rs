use super::*;

/// Returns the generated function, without spaces.
fn expand(args: &str, item: &str) -> String {
    let tokens = try_synchronized(args.parse().unwrap(), item.parse().unwrap());
    let tokens = tokens.unwrap_or_else(|error| panic!("{args}: {error}"));
    syn::parse2::<syn::ItemFn>(tokens.clone()).unwrap();
    tokens.to_string().replace(' ', "")
}

/// Returns every error: its message, and the code it points at.
fn errors(args: &str, item: &str) -> Vec<(String, String)> {
    let error = try_synchronized(args.parse().unwrap(), item.parse().unwrap()).unwrap_err();
    let shown = |error: syn::Error| (error.to_string(), error.span().source_text().unwrap_or_default());
    error.into_iter().map(shown).collect()
}

fn error(args: &str, item: &str) -> (String, String) {
    let mut errors = errors(args, item);
    assert_eq!(errors.len(), 1, "{errors:?}");
    errors.remove(0)
}

#[test]
fn keys_are_borrowed_before_the_body_moves() {
    let code = expand(r#""job", "x:{b.c}", "job""#, "async fn f(job: u8, b: B) -> R { job }");
    let key = r#".text("job=").value(job.as_lock_key()).text(",").text("x:").value(b.c.as_lock_key()).text(",job=").value(job.as_lock_key()).finish()"#;
    let key = code.find(key).unwrap();
    let body = code.find("move|_|asyncmove").unwrap();
    assert!(key < body, "{code}");
}

#[test]
fn no_arrow_becomes_a_result() {
    let code = expand(r#""job""#, "async fn f(job: u8) {}");
    assert!(code.contains("asyncfnf(job:u8)->::core::result::Result<(),::tasklock::LockError>"), "{code}");
    assert!(code.contains("log_refused"), "{code}");

    let code = expand(r#""job", on_error = drop"#, "async fn f(job: u8) {}");
    assert!(code.starts_with("asyncfnf(job:u8){"), "{code}");
    assert!(!code.contains("log_refused"), "{code}");
}

#[test]
fn the_return_type_is_fixed_first_in_the_body() {
    let code = expand(r#""job""#, "async fn f(job: u8) -> Result<impl Send, E> { Ok(job) }");
    let edge = "Option::None::<Result<_,E>>{return__tasklock_never;}{Ok(job)}";
    assert!(code.contains(edge), "{code}");
    assert!(code.contains("<Result<_,E>as::tasklock::__private::Outcome>::refused"), "{code}");
}

#[test]
fn options_become_calls() {
    let code = expand(
        r#""job", lock = self.l, ttl = a, wait = b, on_lost = finish, release = background, guard = lease"#,
        "async fn f(&self, job: u8) {}",
    );
    for call in [
        "IntoLocker::into_locker(&(self.l))",
        ".ttl(a).wait(b).on_lost(::tasklock::OnLost::Finish).release_mode(::tasklock::ReleaseMode::Background)",
        "into_synchronized(move|lease|asyncmove",
    ] {
        assert!(code.contains(call), "{call} in {code}");
    }
    let code = expand(r#""job", try_only, on_lost = cancel, release = await"#, "async fn f(job: u8) {}");
    let calls =
        ".wait(::tasklock::Wait::Try).on_lost(::tasklock::OnLost::Cancel).release_mode(::tasklock::ReleaseMode::Await)";
    assert!(code.contains(calls), "{code}");

    let code = expand(r#""job", skip_if_locked"#, "async fn f(job: u8) {}");
    assert!(code.contains("try_synchronized_with") && code.contains("Skip>::skipped"), "{code}");

    let code = expand(r#""job", blocking"#, "fn f(job: u8) {}");
    assert!(code.contains(".blocking().synchronized_with(move|_|{") && !code.contains("async"), "{code}");
}

#[test]
fn another_crate_path_is_used_throughout() {
    let code = expand(
        r#""job", "x:{job}", crate = ::a::b, scope = module, try_only, on_lost = finish, release = await"#,
        "async fn f(job: u8) {}",
    );
    assert!(code.contains("::a::b::__private::key_lock"), "{code}");
    assert!(!code.contains("::tasklock"), "{code}");
}

#[test]
fn everything_around_the_body_stays() {
    let head = "#[a] #[b(c)] pub(crate) async unsafe fn f<'a, T: X + 'a>(mut job: &'a T, (b, _): P) -> R where T: Y";
    let code = expand(r#""job""#, &format!("{head} {{ #![allow(x)] body!() }}"));
    let head = head.replace(' ', "");
    assert!(code.starts_with(&format!("{head}{{#![allow(x)]let")), "{code}");
    assert!(code.contains("{body!()}"), "{code}");
}

#[test]
fn boxed_futures_are_locked_inside() {
    let code = expand(
        r#""job""#,
        "fn f<'t>(&'t self, __arg1: P) -> Pin<Box<dyn Future<Output = R> + 't>> {
            Box::pin(async move {
                let __self = self;
                let P(job) = __arg1;
                let __ret: R = { __self.g(job) };
                __ret
            })
        }",
    );
    let order = [
        "Box::pin(asyncmove{letP(job)=__arg1;",
        "job.as_lock_key()",
        "move|_|asyncmove",
        "None::<R>",
        "let__self=self;",
    ];
    let places: Vec<_> =
        order.iter().map(|part| code.find(part).unwrap_or_else(|| panic!("{part} in {code}"))).collect();
    assert!(places.is_sorted(), "{code}");
}

#[test]
fn async_or_blocking() {
    let (message, at) = error(r#""job""#, "fn f(job: u8) {}");
    assert!(message.contains("needs `blocking`"), "{message}");
    assert_eq!(at, "fn");
    let (message, at) = error(r#""job", blocking"#, "async fn f(job: u8) {}");
    assert!(message.contains("this one is async"), "{message}");
    assert_eq!(at, "blocking");
    let future = "fn f(job: u8) -> impl Future<Output = R> { async move { job } }";
    let (message, _) = error(r#""job", blocking"#, future);
    assert!(message.contains("this one is async"), "{message}");
    let (message, at) = error(r#""job""#, "const fn f(job: u8) -> R { job }");
    assert!(message.contains("`const fn`"), "{message}");
    assert_eq!(at, "const");
}

#[test]
fn types_that_cannot_carry_a_refusal() {
    let (message, at) = error(r#""job""#, "async fn f(job: u8) -> () {}");
    assert!(message.contains("leave `-> ()` out"), "{message}");
    assert_eq!(at, "()");
    let (message, at) = error(r#""job""#, "async fn f(job: u8) -> ! { loop {} }");
    assert!(message.contains("on_error"), "{message}");
    assert_eq!(at, "!");
    let boxed = "fn f(job: u8) -> Pin<Box<dyn Future<Output = ()>>> { Box::pin(async move {}) }";
    assert!(error(r#""job""#, boxed).0.contains("`()` can't report"));
    expand(r#""job", on_error = drop"#, boxed);
}

#[test]
fn all_mistakes_at_once() {
    let found = errors(r#""jbo", ttl = 5, guard = job"#, "fn f(job: u8) {}");
    let at: Vec<_> = found.iter().map(|(_, at)| at.as_str()).collect();
    assert_eq!(at, ["5", "job", "\"jbo\"", "fn"], "{found:?}");
}

#[test]
fn a_refused_item_stays() {
    let tokens = synchronized(TokenStream::new(), "struct S;".parse().unwrap()).to_string();
    assert!(tokens.contains("compile_error") && tokens.ends_with("struct S ;"), "{tokens}");
}

#[test]
fn each_of_several_is_a_key_of_its_own() {
    let code = expand(r#"all("a", "x:{b}"), scope = "s", wait = w"#, "async fn f(a: u8, b: u8) {}");
    let a = r#"KeyBuilder::new().text("s").text("/").text("a=").value(a.as_lock_key()).finish()"#;
    let b = r#"KeyBuilder::new().text("s").text("/").text("x:").value(b.as_lock_key()).finish()"#;
    assert!(code.contains("__private::all_keys(") && code.contains(a) && code.contains(b), "{code}");
    assert!(code.contains(".wait(w)") && !code.contains("key_lock"), "{code}");
}

#[test]
fn documentation_and_attributes_stay() {
    let code = expand(r#""job""#, "///Text\n#[must_use] #[doc(hidden)] pub async fn f(job: u8) {}");
    assert!(code.starts_with(r#"#[doc="Text"]#[must_use]#[doc(hidden)]pub"#), "{code}");
}

#[test]
fn an_owner_is_borrowed() {
    let code = expand(r#""team", reentrant = o.name, ttl = t"#, "async fn f(team: u8, o: O) {}");
    assert!(code.contains("__private::reentrant(::tasklock::__private::key_lock("), "{code}");
    assert!(code.contains(".ttl(t),&(o.name))"), "{code}");
}

const MANY_NAMES: &str = "async fn f(&self, id: u8, team: u8, user: u8, request: u8, req: R, db: D, from: u8, to: u8, payer: u8, \
    payee: u8, from_account: u8, to_account: u8, from_date: u8, to_date: u8, follower: u8, followee: u8, team_id: u8, user_id: u8) {}";

/// Returns the error for these arguments, also if only the compiler reports it.
fn mistake(args: &str) -> Option<String> {
    let code = match try_synchronized(args.parse().unwrap(), MANY_NAMES.parse().unwrap()) {
        Ok(code) => code.to_string(),
        Err(error) => return Some(error.to_string()),
    };
    let (literal, _) = code.split_once("deprecated =")?.1.split_once("] const fn")?;
    Some(syn::parse_str::<LitStr>(literal).unwrap().value())
}

#[test]
fn an_error_has_the_right_line_and_one_that_keeps_the_key() {
    // The other arguments | the mistake | the right spelling | the explicit spelling.
    let cases = r#""a:{id}", | reentrant = true | reentrant = request_id | reentrant = "true"
        "a:{id}", | reentrant = false | reentrant = request_id | reentrant = "false"
        "a:{id}", | reentrant = 1 | reentrant = request_id | reentrant = "1"
        "a:{id}", | reentrant = "request" | reentrant = request | reentrant = r"request"
        "a:{id}", | reentrant = "r:{req.id}" | reentrant = req.id | reentrant = r"r:{req.id}"
        "a:{id}", | reentrant = "id" | reentrant = request_id | reentrant = r"id"
        "a:{id}", | reentrant = id | reentrant = request_id | reentrant = ToString::to_string(&id)
        "self.team", | reentrant = &self.team.clone() | reentrant = request_id | reentrant = ToString::to_string(&self.team)
        key = format!("a:{}", id), | reentrant = id | reentrant = request_id | reentrant = ToString::to_string(&id)
        | key = "team" | "team" | key = r"team"
        | key = "req.team" | "req.team" | key = r"req.team"
        | key = "a:{id}".to_string() | "a:{id}" | key = String::from(r"a:{id}")
        | "a:{from}", "a:{to}" | all("a:{from}", "a:{to}") | "a:{from},a:{to}"
        | "team", "a:{to}", "a:{from}" | all("team={team},a:{to}", "team={team},a:{from}") | "team={team},a:{to},a:{from}"
        | "payer", "payee" | all("thing={payer}", "thing={payee}") | "payer={payer},payee={payee}"
        scope = "account", | all("from", "to") | all("account={from}", "account={to}") | all(r"from", r"to")
        | all("from_account", "to_account") | all("account={from_account}", "account={to_account}") | all(r"from_account", r"to_account")
        | all("from:{from}", "to:{to}", "team") | all("thing:{from}", "thing:{to}", "team={team}") | all(r"from:{from}", r"to:{to}", r"team")
        | all("from={from}", "to={to}") | all("thing={from}", "thing={to}") | all(r"from={from}", r"to={to}")
        "user", | scope = "{team}" | "{team}/user={user}" | scope = r"{team}""#;
    for case in cases.lines() {
        let [rest, wrong, right, explicit] = case.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("{case}")
        };
        let message = mistake(&format!("{rest} {wrong}")).unwrap_or_else(|| panic!("no error: {case}"));
        let (before, after) =
            message.split_once(&format!("`{explicit}`")).unwrap_or_else(|| panic!("{case}: {message}"));
        let splits_the_lock = wrong.starts_with("key") || wrong.starts_with("scope");
        assert!(if splits_the_lock { after } else { before }.contains(right), "{case}: {message}");
        assert_eq!(mistake(&format!("{rest} {right}")), None);
        assert_eq!(mistake(&format!("{rest} {explicit}")), None);
    }
}

#[test]
fn sound_attributes_compile() {
    let sound = r#""{team}", "{user}"
        "user:{follower}", "user:{followee}"
        "report:{from}:{to}"
        "from_date", "to_date"
        "day:{from}", "day:{to}"
        "host:{from}", "host:{to}", permits = 2
        all("team", "user")
        all("team_id", "user_id")
        all("bucket:{from}", "table:{to}")
        all("team={from}", "team={to}")
        key = "nightly"
        key = "db.migrate"
        "id", scope = "team"
        "id", scope = "{billing}"
        "team", reentrant = "importer"
        "team", reentrant = format!("{team}:{request}")
        "req.team", reentrant = req.id
        key = format!("a:{}", id % 8), reentrant = id"#;
    for args in sound.lines() {
        assert_eq!(mistake(args), None, "{args}");
    }
}
