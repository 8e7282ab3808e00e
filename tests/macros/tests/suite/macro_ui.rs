//! The compiler messages for invalid uses of the macros. To update the expected messages, run with
//! `TRYBUILD=overwrite` and review the difference.

#[test]
fn messages() {
    trybuild::TestCases::new().compile_fail("tests/ui/fail/*.rs");
}
