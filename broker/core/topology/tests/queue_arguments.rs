//! Compares `docs/reference/queue-arguments.md` with the table of queue arguments.

use std::path::Path;

use warren_topology::queue_arguments_page;

/// With `WARREN_UPDATE` set, the test writes the page instead.
#[test]
fn queue_arguments_page_is_up_to_date() {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/queue-arguments.md");
    let expected = queue_arguments_page();
    if std::env::var_os("WARREN_UPDATE").is_some() {
        std::fs::write(&path, &expected).expect("the page can be written");
    }
    let page = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        page == expected,
        "docs/reference/queue-arguments.md is out of date: run WARREN_UPDATE=1 cargo test -p warren-topology --test queue_arguments"
    );
}
