#![allow(clippy::unwrap_used, reason = "tests may panic")]

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};

use starling_core::config::NodeConfig;
use starling_core::ring::entry::Name;
use starling_core::rng::Rng;
use starling_disk::DiskOptions;
use starling_transport::authority::Authority;
use starling_transport::endpoint::{Endpoint, EndpointOptions};

use super::*;

fn driver(folder: &tempfile::TempDir) -> Arc<Driver> {
    let listen: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let credentials =
        Authority::create("test").unwrap().issue_node("test", "n1").unwrap().credentials().unwrap();
    let endpoint = Endpoint::bind(listen, &credentials, EndpointOptions::default()).unwrap();
    let disk = Disk::open(folder.path(), DiskOptions::default(), || ()).unwrap();
    let (clock, mut outputs) = (Clock::start(), Vec::new());
    let config = NodeConfig::new(Name::new("n1").unwrap(), endpoint.local_address());
    let rng = Rng::from_seed([7; 32]);
    let node = Node::start(config, disk.meta(), disk.durable(), clock.now(), rng, &mut outputs).unwrap();
    Driver::new(node, disk, outputs, Peers::new(endpoint, clock), None, clock)
}

#[test]
fn panic_in_handle_fails_the_node_and_blocks_further_inputs() {
    let folder = tempfile::tempdir().unwrap();
    let driver = driver(&folder);
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        driver.handle(std::iter::from_fn(|| -> Option<Input> { panic!("on purpose") }));
    }));
    assert!(panicked.is_err());
    assert!(matches!(driver.failed.1.try_recv(), Ok(RunError::Panicked)));
    driver.handle(std::iter::from_fn(|| -> Option<Input> {
        panic!("a failed driver must not read its inputs")
    }));
    assert!(driver.hello().is_none());
    assert!(driver.take_disk().is_some());
}

#[test]
fn sleeping_timer_does_not_keep_the_driver_alive_and_exits_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let driver = driver(&folder);
    let weak = Arc::downgrade(&driver);
    async_std::task::block_on(async {
        // The disk's threads have not reported yet, so the node is still starting and has no deadline.
        let mut timer = Box::pin(Driver::run_timer(Weak::clone(&weak)));
        assert!(future::poll_once(&mut timer).await.is_none());
        drop(driver);
        assert!(weak.upgrade().is_none());
        timer.await;
    });
}
