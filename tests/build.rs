//! Copies the Rust blocks of two pages into modules, so that the tests run the code that users copy.

use std::{env, fs, path::Path};

fn main() {
    let out = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    for page in ["late-writes", "postgres-pools"] {
        let path = format!("../docs/{page}.md");
        println!("cargo::rerun-if-changed={path}");
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let blocks = text.split("```rust").skip(1).filter_map(|rest| rest.split_once('\n')?.1.split("```").next());
        let module = |(number, code)| format!("mod block{number} {{\n{code}}}\npub use block{number}::*;\n");
        let modules: String = blocks.enumerate().map(module).collect();
        fs::write(Path::new(&out).join(format!("{page}.rs")), modules).expect("a file in OUT_DIR");
    }
}
