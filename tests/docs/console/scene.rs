//! What a page takes for granted. Docker and systemd only start distrilock on these pages, so
//! stand-ins do that here, and all output is distrilock's own.

use super::reader::Reader;

/// The page whose output depends on its `sh` blocks too.
pub(super) const WITH_SCRIPTS: &str = "pools.md";

pub(super) fn prepare(reader: &mut Reader, page_name: &str) {
    match page_name {
        // It drops `exec locks`.
        "containers.md" => reader.install("docker", r#"shift 2; exec "$@""#),
        "singleton.md" => {
            let hold = ["hold", "--unit", "distrilock-hold@web-leader.service", "--", "web-leader"];
            // One for each host.
            reader.start_service(&hold);
            reader.start_service(&hold);
        }
        WITH_SCRIPTS => {
            // Its jobs end by themselves, and last just long enough for the history.
            reader.install("sleep", "command -p sleep 1.1");
            reader.install("deploy.sh", "true");
        }
        _ => {}
    }
}
