//! Copies the Rust blocks of two pages into modules, so that the tests run the code that users copy.

use std::{env, fs, path::Path};

fn main() {
    let out = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    for (name, path) in [
        ("late-writes", "../docs/protecting-data.md"),
        ("postgres-pools", "../tasklock-postgres/src/protocol/pool.markdown"),
    ] {
        println!("cargo::rerun-if-changed={path}");
        let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let blocks = text.split("```rust").skip(1).filter_map(|rest| rest.split_once('\n')?.1.split("```").next());
        // A whole program runs as a documentation test.
        let blocks = blocks.filter(|code| !code.contains("fn main("));
        let module = |(number, code)| format!("mod block{number} {{\n{code}}}\npub use block{number}::*;\n");
        let modules: String = blocks.enumerate().map(module).collect();
        fs::write(Path::new(&out).join(format!("{name}.rs")), modules).expect("a file in OUT_DIR");
    }
}
