//! Leader election between two operators.

use std::time::{Duration, Instant};

use http::StatusCode;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::runtime::wait::await_condition;
use kube::{Api, Client};
use serde_json::json;

use crate::kubernetes::{HANG, administrator, apply, make_namespace, remove_namespace, within};
use crate::operator::Operator;
use crate::proxy::{Harm, Proxy};

/// Delay of each request to a slow API server.
const SLOWNESS: Duration = Duration::from_millis(600);

struct Pair {
    admin: Client,
    namespace: String,
    proxies: [Proxy; 2],
    lease: String,
}

impl Pair {
    async fn new(test: &str) -> Self {
        let admin = administrator().await;
        let namespace = make_namespace(&admin, test).await;
        let proxies = [
            Proxy::start(admin.clone()).await,
            Proxy::start(admin.clone()).await,
        ];
        Self {
            lease: format!("{namespace}/warren"),
            admin,
            namespace,
            proxies,
        }
    }

    /// One of the two operators, `0` or `1`.
    fn start(&self, number: usize) -> Operator {
        let name = format!("{}-{number}", self.namespace);
        let arguments = [
            "--watch-namespaces",
            &self.namespace,
            "--lease",
            &self.lease,
            "--identity",
            &name,
        ];
        Operator::start(&self.proxies[number], &name, &arguments)
    }

    /// Applies a MessageQueue and waits until an operator creates its objects.
    async fn is_served(&self, name: &str) {
        apply(&self.admin, &self.namespace, name, json!({"replicas": 0}))
            .await
            .unwrap();
        let config: Api<ConfigMap> = Api::namespaced(self.admin.clone(), &self.namespace);
        let exists = |config: Option<&ConfigMap>| config.is_some();
        within(await_condition(config, &format!("{name}-config"), exists))
            .await
            .unwrap();
    }

    /// The identity of the operator that holds the Lease.
    async fn holder(&self) -> Option<String> {
        let leases: Api<Lease> = Api::namespaced(self.admin.clone(), &self.namespace);
        leases.get("warren").await.unwrap().spec?.holder_identity
    }

    fn writes(&self, number: usize) -> usize {
        let calls = self.proxies[number].take_calls();
        calls
            .iter()
            .filter(|call| call.is_write() && !call.is_about_a_lease())
            .count()
    }

    async fn end(self) {
        remove_namespace(&self.admin, &self.namespace).await;
    }
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waited = tokio::time::timeout(HANG, async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    waited
        .await
        .unwrap_or_else(|_| panic!("waited in vain: {what}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_other_operator_goes_on_after_a_kill() {
    let pair = Pair::new("kill").await;
    let first = pair.start(0);
    pair.is_served("before").await;
    let second = pair.start(1);
    until("the second stands by", async || {
        second.get("/readyz").await.0 == StatusCode::OK
    })
    .await;
    assert!(first.leads().await && !second.leads().await);
    assert_eq!(
        pair.writes(1),
        0,
        "an operator that stands by writes nothing"
    );

    let killed = Instant::now();
    first.kill();
    pair.is_served("after").await;
    let elapsed = killed.elapsed();
    eprintln!("the second operator wrote {elapsed:?} after the first was killed");
    assert!(second.leads().await);
    pair.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_that_ends_releases_its_lease_to_the_other() {
    let pair = Pair::new("term").await;
    let first = pair.start(0);
    until("the first leads", async || first.leads().await).await;
    let second = pair.start(1);
    until("the second stands by", async || {
        second.get("/readyz").await.0 == StatusCode::OK
    })
    .await;
    assert!(first.terminate().await.success());
    let ended = Instant::now();
    // Otherwise the second operator would have to wait until the Lease expires.
    assert_ne!(pair.holder().await, Some(format!("{}-0", pair.namespace)));
    until("the second leads", async || second.leads().await).await;
    eprintln!(
        "the second operator leads {:?} after the first has ended",
        ended.elapsed()
    );
    assert!(second.terminate().await.success());
    pair.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_api_server_has_an_operator_that_leads_and_works() {
    let pair = Pair::new("slow").await;
    pair.proxies[0].harm(|_| Some(Harm::Delay(SLOWNESS)));
    let first = pair.start(0);
    pair.is_served("hello").await;
    until("the operator leads", async || first.leads().await).await;
    pair.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_that_cannot_renew_its_lease_stops_before_the_other_begins() {
    let pair = Pair::new("cut").await;
    let first = pair.start(0);
    until("the first leads", async || first.leads().await).await;
    let second = pair.start(1);
    until("the second stands by", async || {
        second.get("/readyz").await.0 == StatusCode::OK
    })
    .await;
    pair.proxies[0].harm(|call| {
        call.is_about_a_lease()
            .then_some(Harm::Refuse(StatusCode::INTERNAL_SERVER_ERROR))
    });
    until("one of them leads no longer", async || {
        // The request to the second operator comes first. If the first one leads after that, both led at the same time.
        let second_leads = second.leads().await;
        let first_leads = first.leads().await;
        assert!(!(second_leads && first_leads), "both lead");
        second_leads
    })
    .await;
    pair.proxies[0].heal();
    pair.writes(0);
    pair.is_served("after").await;
    assert_eq!(pair.writes(0), 0, "the first has stopped");
    pair.end().await;
}
