//! Many MessageQueues, and an API server that fails.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use http::StatusCode;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::ListParams;
use kube::{Api, Client};
use serde_json::{Value, json};
use warren_crds::MessageQueue;
use warren_operator::message_queue::status::{READY, find};
use warren_testkit::sample::sample_size;

use crate::kubernetes::{administrator, apply, make_namespace, remove_namespace, within};
use crate::operator::Operator;
use crate::proxy::{Harm, Proxy};

/// MessageQueues of one operator, in a quick and in a full sample.
const QUEUES: (u64, u64) = (100, 500);

/// Memory that the operator may take with either number of them.
const RESIDENT_MAX: u64 = 64 << 20;

/// Seconds for which requests of an idle operator are counted, in a quick and in a full sample. The
/// operator reads a changed MessageQueue again after 15 seconds, and looks for new kinds every 20
/// seconds.
const IDLE_SECONDS: (u64, u64) = (30, 60);

/// Attempts to find an idle operator. Only an operator that never rests needs all of them.
const IDLE_ATTEMPTS: usize = 10;

/// MessageQueues that live through a failing API server.
const HARMED_QUEUES: usize = 12;

/// One of so many requests fails, in a quick and in a full sample. A reconcile is about 25 requests.
const HARMED_EVERY: (u64, u64) = (41, 23);

/// A stopped MessageQueue that needs none of the kinds that other tests make and remove.
fn spec() -> Value {
    json!({"replicas": 0, "monitoring": {"enabled": false}})
}

async fn apply_many(admin: &Client, namespace: &str, count: usize) {
    let applied = stream::iter(0..count).map(|number| async move {
        apply(admin, namespace, &format!("queue-{number}"), spec())
            .await
            .unwrap();
    });
    applied.buffer_unordered(8).collect::<Vec<_>>().await;
}

/// Waits until each of `count` MessageQueues says that its present generation is carried out.
async fn await_carried_out(admin: &Client, namespace: &str, count: usize) {
    let api: Api<MessageQueue> = Api::namespaced(admin.clone(), namespace);
    let is_done = |queue: &MessageQueue| {
        let status = queue.status.as_ref();
        let stopped = status
            .and_then(|status| find(status, READY))
            .is_some_and(|ready| ready.reason == "Stopped");
        stopped && status.and_then(|status| status.observed_generation) == queue.metadata.generation
    };
    let mut done = 0;
    while done < count {
        let before = done;
        // Hundreds of them may take minutes, but each of them does not.
        within(async {
            while done <= before {
                tokio::time::sleep(Duration::from_secs(1)).await;
                let queues = api.list(&ListParams::default()).await.unwrap();
                done = queues.iter().filter(|queue| is_done(queue)).count();
            }
        })
        .await;
    }
}

/// Waits until the operator neither writes nor lists for `seconds`, and returns the number of its
/// other requests in this time.
async fn await_idleness(proxy: &Proxy, seconds: usize) -> usize {
    let mut unwanted = Vec::new();
    for _ in 0..IDLE_ATTEMPTS {
        proxy.take_calls();
        tokio::time::sleep(Duration::from_secs(seconds as u64)).await;
        let calls = proxy.take_calls();
        let count = calls.len();
        unwanted = calls;
        unwanted.retain(|call| call.is_write() || call.is_list());
        if unwanted.is_empty() {
            return count;
        }
    }
    panic!("the operator is never idle: {unwanted:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn many_queues_take_little_memory_and_an_idle_operator_writes_and_lists_nothing() {
    // An operator that starts between kinds of another test would list them while it is idle.
    let _kinds = crate::lock_kinds();
    let queues = sample_size(QUEUES.0, QUEUES.1) as usize;
    let admin = administrator().await;
    let namespace = make_namespace(&admin, "many").await;
    let proxy = Proxy::start(admin.clone()).await;
    let operator = Operator::start(&proxy, &namespace, &["--watch-namespaces", &namespace]);
    apply_many(&admin, &namespace, queues).await;
    await_carried_out(&admin, &namespace, queues).await;
    let seconds = sample_size(IDLE_SECONDS.0, IDLE_SECONDS.1) as usize;
    let calls = await_idleness(&proxy, seconds).await;
    let resident = operator.resident();
    eprintln!(
        "{queues} MessageQueues: {calls} requests in {seconds} s of idleness, {:.1} MiB resident",
        resident as f64 / f64::from(1 << 20)
    );
    assert!(resident <= RESIDENT_MAX, "{resident} bytes");
    remove_namespace(&admin, &namespace).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_api_server_that_fails_in_every_way_loses_nothing() {
    let every = sample_size(HARMED_EVERY.0, HARMED_EVERY.1) as usize;
    let admin = administrator().await;
    let namespace = make_namespace(&admin, "harm").await;
    let proxy = Proxy::start(admin.clone()).await;
    let harms = [
        Harm::Refuse(StatusCode::CONFLICT),
        Harm::Refuse(StatusCode::GONE),
        Harm::Refuse(StatusCode::TOO_MANY_REQUESTS),
        Harm::Refuse(StatusCode::INTERNAL_SERVER_ERROR),
        Harm::Lie(StatusCode::CONFLICT),
        Harm::Lie(StatusCode::INTERNAL_SERVER_ERROR),
        Harm::Silence,
    ];
    let asked = AtomicUsize::new(0);
    proxy.harm(move |_| {
        let number = asked.fetch_add(1, Ordering::Relaxed);
        (number % every == every - 1).then(|| harms[number / every % harms.len()])
    });
    let _operator = Operator::start(&proxy, &namespace, &["--watch-namespaces", &namespace]);
    apply_many(&admin, &namespace, HARMED_QUEUES).await;
    await_carried_out(&admin, &namespace, HARMED_QUEUES).await;
    let users = secrets(&admin, &namespace).await;
    assert_eq!(users.len(), 3 * HARMED_QUEUES);

    // Every second MessageQueue changes, and all of them keep their objects.
    for number in (0..HARMED_QUEUES).step_by(2) {
        let mut spec = spec();
        spec["image"] = "localhost:1/other".into();
        apply(&admin, &namespace, &format!("queue-{number}"), spec)
            .await
            .unwrap();
    }
    await_carried_out(&admin, &namespace, HARMED_QUEUES).await;
    assert_eq!(secrets(&admin, &namespace).await, users);
    remove_namespace(&admin, &namespace).await;
}

type Entries = BTreeMap<String, ByteString>;

async fn secrets(admin: &Client, namespace: &str) -> BTreeMap<Option<String>, Option<Entries>> {
    let api: Api<Secret> = Api::namespaced(admin.clone(), namespace);
    let all = api.list(&ListParams::default()).await.unwrap();
    all.into_iter()
        .map(|secret| (secret.metadata.name, secret.data))
        .collect()
}
