//! The compiler messages for invalid uses of the macros. To update the expected messages, run
//! `TRYBUILD=overwrite cargo xtask test macros messages`, and review the difference.

#[test]
fn messages() {
    trybuild::TestCases::new().compile_fail("tests/ui/fail/*.rs");
}
