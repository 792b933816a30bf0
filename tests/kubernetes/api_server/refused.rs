//! Declarations that the API server refuses, with their error messages.

use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use warren_crds::NamespaceQueue;

use crate::test_namespace::TestNamespace;

/// Invalid users, with their error messages.
fn users() -> Vec<(Value, &'static str)> {
    let user = |more: Value| {
        let mut user = json!({"name": "app", "passwordSecretRef": {"name": "s"}});
        user.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        json!({"auth": {"users": [user]}})
    };
    let same_vhost = json!({"permissions": [{"vhost": "/"}, {"vhost": "/", "read": ".*"}]});
    let same_exchange =
        json!({"topicPermissions": [{"exchange": "x"}, {"vhost": "/", "exchange": "x"}]});
    vec![
        (
            json!({"auth": {"users": [{"name": "app"}]}}),
            "spec.auth.users[0].passwordSecretRef: Required value",
        ),
        (user(json!({"name": ""})), "spec.auth.users[0].name"),
        (
            user(json!({"name": "a".repeat(129)})),
            "spec.auth.users[0].name: Too long",
        ),
        (
            user(json!({"name": "system:serviceaccount:shop:billing"})),
            "are reserved for ServiceAccounts, which have no password",
        ),
        (
            user(json!({"password": "secret"})),
            "[name=\"app\"].password: field not declared in schema",
        ),
        (
            user(json!({"passwordSecretRef": {"key": "p"}})),
            "passwordSecretRef.name: Required value",
        ),
        (
            user(json!({"passwordSecretRef": {"name": "../s"}})),
            "passwordSecretRef.name must be the name of a Secret",
        ),
        (
            user(json!({"passwordSecretRef": {"name": "s", "key": "a/b"}})),
            "passwordSecretRef.key must be an entry of a Secret",
        ),
        (
            user(json!({"tags": ["admin"]})),
            "tags must be administrator, monitoring, policymaker, management or impersonator",
        ),
        (
            user(same_vhost),
            "auth: permissions can occur once for a virtual host",
        ),
        (
            user(same_exchange),
            "auth: topicPermissions can occur once for an exchange",
        ),
        (
            user(json!({"topicPermissions": [{"write": ""}]})),
            "topicPermissions[0].exchange: Required value",
        ),
        (
            json!({"auth": {"users": [
                {"name": "app", "passwordSecretRef": {"name": "s"}},
                {"name": "app", "passwordSecretRef": {"name": "t"}},
            ]}}),
            ".spec.auth.users: duplicate entries for key [name=\"app\"]",
        ),
    ]
}

fn service_accounts() -> Vec<(Value, &'static str)> {
    let accounts = |accounts: Value| json!({"auth": {"serviceAccounts": accounts}});
    vec![
        (
            accounts(json!([{}])),
            "spec.auth.serviceAccounts[0].name: Required value",
        ),
        (
            accounts(json!([{"name": "Billing"}])),
            "auth.serviceAccounts: name must be the name of a ServiceAccount",
        ),
        (
            accounts(json!([{"name": "a".repeat(129)}])),
            "spec.auth.serviceAccounts[0].name: Too long",
        ),
        (
            accounts(json!([{"name": "billing", "namespace": "a.b"}])),
            "auth.serviceAccounts: namespace must be the name of a namespace",
        ),
        (
            accounts(json!([{"name": "billing", "tags": ["admin"]}])),
            "tags must be administrator, monitoring, policymaker, management or impersonator",
        ),
        (
            accounts(json!([{"name": "billing"}, {"name": "billing", "namespace": ""}])),
            "auth.serviceAccounts: each ServiceAccount can occur once",
        ),
        (
            accounts(json!([{"name": "billing", "permissions": [{"vhost": "/"}, {"vhost": "/"}]}])),
            "auth: permissions can occur once for a virtual host",
        ),
        (
            accounts(json!([{"name": "billing", "audience": "x"}])),
            "audience: field not declared in schema",
        ),
    ]
}

fn oauth() -> Vec<(Value, &'static str)> {
    let issuer = |more: Value| {
        let mut issuer =
            json!({"issuer": "https://login.example.com/realms/shop", "audience": "orders"});
        issuer
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        json!({"auth": {"oauth": [issuer]}})
    };
    let address = "issuer must be a URL that begins with https://";
    let keys = "jwksUri must be a URL that begins with";
    let scopes = "with rights User, scopes are not used";
    let twice = json!({"issuer": "https://login.example.com", "audience": "a"});
    vec![
        (
            json!({"auth": {"oauth": [{"issuer": "https://a"}]}}),
            "spec.auth.oauth[0].audience: Required value",
        ),
        (
            json!({"auth": {"oauth": [{"audience": "a"}]}}),
            "spec.auth.oauth[0].issuer: Required value",
        ),
        (
            json!({"auth": {"oauth": [twice, twice]}}),
            ".spec.auth.oauth: duplicate entries for key [audience=\"a\",issuer=\"https://login.example.com\"]",
        ),
        (
            issuer(json!({"issuer": "http://login.example.com"})),
            address,
        ),
        (issuer(json!({"issuer": "login.example.com"})), address),
        (
            issuer(json!({"issuer": "https://user@login.example.com"})),
            address,
        ),
        (
            issuer(json!({"issuer": "https://login.example.com/?realm=shop"})),
            address,
        ),
        (
            issuer(json!({"issuer": "https://login.example.com:65536"})),
            address,
        ),
        (
            issuer(
                json!({"issuer": "https://login.example.com/\"\nallow_http_on_loopback = true"}),
            ),
            address,
        ),
        (issuer(json!({"audience": ""})), ".audience"),
        (
            issuer(json!({"jwksUri": "http://login.example.com/keys"})),
            keys,
        ),
        (
            issuer(json!({"jwksUri": "https://login.example.com/keys#1"})),
            keys,
        ),
        (
            issuer(json!({"caConfigMapRef": {}})),
            "caConfigMapRef.name: Required value",
        ),
        (
            issuer(json!({"caConfigMapRef": {"name": "../ca"}})),
            "caConfigMapRef.name must be the name of a ConfigMap",
        ),
        (
            issuer(json!({"caConfigMapRef": {"name": "ca", "key": "a/b"}})),
            "caConfigMapRef.key must be an entry of a ConfigMap",
        ),
        (
            issuer(json!({"algorithms": ["HS256"]})),
            "algorithms[0]: Unsupported value: \"HS256\"",
        ),
        (
            issuer(json!({"algorithms": ["none"]})),
            "algorithms[0]: Unsupported value: \"none\"",
        ),
        (issuer(json!({"usernameClaims": [""]})), "usernameClaims[0]"),
        (
            issuer(json!({"rights": "Everything"})),
            "supported values: \"Scopes\", \"User\"",
        ),
        (
            issuer(json!({"rights": "User", "resourceServerType": "a"})),
            scopes,
        ),
        (
            issuer(json!({"rights": "User", "scopePrefix": "a."})),
            scopes,
        ),
        (
            issuer(json!({"rights": "User", "scopeAliases": {"a": ["b"]}})),
            scopes,
        ),
        (
            issuer(json!({"rights": "User", "additionalScopesKeys": ["roles"]})),
            scopes,
        ),
        (
            issuer(json!({"scopeAliases": {"a": "b"}})),
            "scopeAliases.a: expected list",
        ),
        (
            issuer(json!({"clientSecret": "x"})),
            "clientSecret: field not declared in schema",
        ),
    ]
}

fn topology() -> Vec<(Value, &'static str)> {
    let policy = |more: Value| {
        let mut policy = json!({"name": "p", "pattern": ".*", "definition": {"max-length": 1}});
        policy
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        json!({"policies": [policy]})
    };
    vec![
        (
            json!({"deletionPolicy": "Keep"}),
            "supported values: \"Retain\", \"Delete\"",
        ),
        (
            json!({"vhosts": [{"name": ""}]}),
            "spec.topology.vhosts[0].name",
        ),
        (
            json!({"vhosts": [{"name": "a"}, {"name": "a"}]}),
            ".spec.topology.vhosts: duplicate entries for key [name=\"a\"]",
        ),
        (
            json!({"exchanges": [{"name": "amq.mine"}]}),
            "names that begin with amq. are reserved for the broker",
        ),
        (
            json!({"exchanges": [{"name": "x", "type": "topics"}]}),
            "topology.exchanges: type must be direct, fanout, topic",
        ),
        (
            json!({"exchanges": [{"name": "x"}, {"vhost": "/", "name": "x"}]}),
            "topology.exchanges: each name can occur once in a virtual host",
        ),
        (
            json!({"queues": [{"name": "amq.mine"}]}),
            "topology.queues: names that begin with amq. are reserved for the broker",
        ),
        (
            json!({"queues": [{"name": "q", "durable": "yes"}]}),
            ".durable: expected boolean",
        ),
        (
            json!({"queues": [{"name": "q", "arguments": []}]}),
            ".arguments: expected map",
        ),
        (
            json!({"queues": [{"name": "q", "exclusive": true}]}),
            ".exclusive: field not declared in schema",
        ),
        (
            json!({"queues": [{"name": "q", "arguments": {"x-queue-type": "quorum"}}]}),
            "use the fields type and orderingKey",
        ),
        (
            json!({"queues": [{"name": "q", "type": "Quorum"}]}),
            "supported values: \"quorum\", \"classic\", \"stream\"",
        ),
        (
            json!({"queues": [{"name": "q", "orderingKey": {"type": "Header"}}]}),
            "the type Header needs the name of a header",
        ),
        (
            json!({"queues": [{"name": "q", "deadLetters": {"after": 5}}]}),
            "deadLetters.after needs the type quorum: set the field type",
        ),
        (
            json!({"queues": [{"name": "q", "type": "classic", "deadLetters": {"after": 5}}]}),
            "other queues do not count deliveries",
        ),
        (
            json!({"queues": [{"name": "q", "type": "quorum", "deadLetters": {"after": 5}, "policy": {"delivery-limit": 9}}]}),
            "deadLetters.after sets the delivery limit",
        ),
        (
            json!({"queues": [{"name": "q", "type": "quorum", "deadLetters": {"after": 5}, "arguments": {"x-delivery-limit": 9}}]}),
            "deadLetters.after sets the delivery limit",
        ),
        (
            json!({"queues": [{"name": "q", "backoff": {}}]}),
            "backoff needs the type quorum: set the field type",
        ),
        (
            json!({"bindings": [{"source": "", "destination": "q"}]}),
            "spec.topology.bindings[0].source",
        ),
        (
            json!({"bindings": [{"source": "x"}]}),
            "spec.topology.bindings[0].destination: Required value",
        ),
        (
            json!({"bindings": [{"source": "x", "destination": "q", "destinationType": "topic"}]}),
            "supported values: \"queue\", \"exchange\"",
        ),
        (
            policy(json!({"applyTo": "queue"})),
            "topology.policies: applyTo must be all, queues, exchanges",
        ),
        (
            policy(json!({"definition": {}})),
            "spec.topology.policies[0].definition",
        ),
        (
            policy(json!({"pattern": ""})),
            "spec.topology.policies[0].pattern",
        ),
    ]
}

/// Invalid fairness keys and limits of a queue, with their error messages.
fn queue_limits() -> Vec<(Value, &'static str)> {
    let key = json!({"type": "RoutingKey"});
    let rate = "a rate must be a count and a period";
    let stream = "a stream cannot have fairnessKey or limits";
    let one_place = "set it in only one place";
    let ordered = "remove limits.maxUnackedPerKey";
    vec![
        (
            json!({"limits": {"maxUnacked": 0}}),
            "greater than or equal to 1",
        ),
        (
            json!({"limits": {"maxUnacked": 1_u64 << 32}}),
            "less than or equal to",
        ),
        (json!({"limits": {"maxDeliveryRate": "30"}}), rate),
        (json!({"limits": {"maxDeliveryRate": "0/s"}}), rate),
        (json!({"limits": {"maxDeliveryRate": "1/0s"}}), rate),
        (
            json!({"fairnessKey": key, "limits": {"maxDeliveryRatePerKey": "30/min"}}),
            rate,
        ),
        (
            json!({"fairnessKey": {"type": "Header"}}),
            "the type Header needs the name of a header",
        ),
        (json!({"type": "stream", "fairnessKey": key}), stream),
        (
            json!({"type": "stream", "limits": {"maxUnacked": 1}}),
            stream,
        ),
        (
            json!({"limits": {"maxUnackedPerKey": 1}}),
            "need a key: set fairnessKey",
        ),
        (
            json!({"limits": {"maxDeliveryRatePerKey": "1/s"}}),
            "need a key: set fairnessKey",
        ),
        (
            json!({"orderingKey": key, "limits": {"maxUnackedPerKey": 2}}),
            ordered,
        ),
        (
            json!({"policy": {"ordering-key": "routing-key"}, "limits": {"maxUnackedPerKey": 2}}),
            ordered,
        ),
        (
            json!({"orderingKey": key, "fairnessKey": {"type": "Header", "header": "tenant"}}),
            "fairnessKey and orderingKey must be the same",
        ),
        (
            json!({"limits": {"maxUnacked": 1}, "policy": {"max-unacked": 2}}),
            one_place,
        ),
        (
            json!({"fairnessKey": key, "arguments": {"x-fairness-key": "header:a"}}),
            one_place,
        ),
    ]
}

/// Invalid back-off settings of a queue, with their error messages.
fn queue_backoffs() -> Vec<(Value, &'static str)> {
    let quorum = |backoff: Value| json!({"type": "quorum", "backoff": backoff});
    let time = "a back-off delay must be a time from 1s to 24h";
    let order = "backoff.min must not exceed backoff.max";
    let conflict = "backoff sets the retry delay";
    vec![
        (quorum(json!({"min": "0s"})), time),
        (quorum(json!({"min": "500ms"})), time),
        (quorum(json!({"max": "1d"})), time),
        (quorum(json!({"min": "1m", "max": "59s"})), order),
        (quorum(json!({"min": "6m"})), order),
        (
            json!({"type": "classic", "backoff": {}}),
            "other queues do not delay retries",
        ),
        (
            json!({"type": "quorum", "backoff": {}, "policy": {"delayed-retry-min": 5}}),
            conflict,
        ),
        (
            json!({"type": "quorum", "backoff": {}, "arguments": {"x-delayed-retry-max": 5}}),
            conflict,
        ),
    ]
}

fn consumers() -> Vec<(Value, &'static str)> {
    let consumer = |more: Value| {
        let mut consumer = json!({"name": "c", "queue": "q", "maxReplicas": 2, "target": {"kind": "Deployment", "name": "d"}});
        consumer
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        json!({"consumers": [consumer]})
    };
    let target = |more: Value| {
        let mut target = json!({"kind": "Deployment", "name": "d"});
        target
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        consumer(json!({"depthPerReplica": 1, "target": target}))
    };
    vec![
        (
            consumer(json!({"depthPerReplica": 1, "queues": ["a*"]})),
            "consumers: set either queue or queues",
        ),
        (
            json!({"consumers": [{"name": "c", "queues": ["q"], "maxReplicas": 2, "depthPerReplica": 1, "protectBusyPods": true}]}),
            "consumers: protectBusyPods needs a target",
        ),
        (
            json!({"consumers": [{"name": "c", "queue": "q", "maxReplicas": 2, "depthPerReplica": 1, "paused": true}]}),
            "consumers: paused needs a target",
        ),
        (
            json!({"consumers": [{"name": "c", "queues": ["q"], "maxReplicas": 2, "target": {"kind": "CronJob", "name": "c"}}]}),
            "consumers: a Job takes its message from one queue",
        ),
        (
            consumer(json!({})),
            "consumers: set either depthPerReplica or drainWithin",
        ),
        (
            consumer(json!({"depthPerReplica": 1, "drainWithin": "5s"})),
            "consumers: set either depthPerReplica or drainWithin",
        ),
        (
            consumer(json!({"depthPerReplica": 1, "minReplicas": 3})),
            "consumers: minReplicas must not be greater than maxReplicas",
        ),
        (
            consumer(json!({"drainWithin": "soon"})),
            "consumers: drainWithin must be a time from 1s to 24h",
        ),
        (
            consumer(json!({"depthPerReplica": 1, "cooldown": "25h"})),
            "consumers: cooldown must be a time of at most 24h",
        ),
        (
            target(json!({"apiVersion": "apps/v1/x"})),
            "target.apiVersion must be a version, or a group and a version",
        ),
        (
            target(json!({"kind": "deployments/scale"})),
            "target.kind must be the name of a kind",
        ),
        (
            target(json!({"name": "../other"})),
            "target.name must be the name of an object",
        ),
    ]
}

fn certificates_of_cert_manager() -> Vec<(Value, &'static str)> {
    let tls = |more: Value| {
        let mut tls = json!({"mode": "CertManager", "issuerRef": {"name": "ca"}});
        tls.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        json!({"tls": tls})
    };
    let one_mode =
        "tls.issuerRef is required with mode CertManager, and not allowed with other modes";
    let kind = "tls.issuerRef.kind must be Issuer or ClusterIssuer";
    vec![
        (json!({"tls": {"mode": "CertManager"}}), one_mode),
        (json!({"tls": {"issuerRef": {"name": "ca"}}}), one_mode),
        (tls(json!({"mode": "Disabled"})), one_mode),
        (
            tls(json!({"secretName": "s"})),
            "tls.secretName is required with mode Secret",
        ),
        (
            tls(json!({"issuerRef": {}})),
            "spec.tls.issuerRef.name: Required value",
        ),
        (
            tls(json!({"issuerRef": {"name": "../ca"}})),
            "tls.issuerRef.name must be the name of an issuer",
        ),
        (
            tls(json!({"issuerRef": {"name": "ca", "kind": "Secret"}})),
            kind,
        ),
        (
            tls(json!({"issuerRef": {"name": "ca", "group": "Example"}})),
            "tls.issuerRef.group must be an API group",
        ),
        (
            tls(json!({"certificateDuration": "59m"})),
            "tls.certificateDuration must be at least 1h with mode CertManager",
        ),
    ]
}

/// Invalid settings of pods and Services, with their error messages.
fn selectors() -> [(Value, &'static str); 3] {
    let expressions = [
        json!({"key": "tenant", "operator": "in", "values": ["a"]}),
        json!({"key": "tenant", "operator": "In"}),
        json!({"key": "tenant", "operator": "Exists", "values": ["a"]}),
    ];
    expressions.map(|it| {
        (
            json!({"allowedNamespaces": {"matchExpressions": [it]}}),
            "operator must be In or NotIn with values",
        )
    })
}

fn pods_and_services() -> Vec<(Value, &'static str)> {
    vec![
        (
            json!({"env": [{"name": "WARREN_DATA_DIR", "value": "/"}]}),
            "are settings of the broker",
        ),
        (
            json!({"env": [{"name": "A"}]}),
            "set either value or valueFrom",
        ),
        (
            json!({"env": [{"name": "A", "valueFrom": {}}]}),
            "needs either secretKeyRef or configMapKeyRef",
        ),
        (
            json!({"volumes": [{"name": "a", "mountPath": "/mnt/a"}]}),
            "set exactly one of secret",
        ),
        (
            json!({"volumes": [{"name": "data", "mountPath": "/var/lib/warren", "secret": {"name": "s"}}]}),
            "mountPath would hide files of the broker",
        ),
        (
            json!({"service": {"nodePorts": {"amqps": 30_671}}}),
            "nodePorts needs service.type NodePort or LoadBalancer",
        ),
    ]
}

#[tokio::test]
async fn invalid_declarations_are_refused_with_a_reason() {
    let setup = TestNamespace::new("declared").await;
    let topology = topology()
        .into_iter()
        .map(|(topology, sentence)| (json!({"topology": topology}), sentence));
    let all = users()
        .into_iter()
        .chain(service_accounts())
        .chain(oauth())
        .chain(topology)
        .chain(consumers())
        .chain(selectors())
        .chain(pods_and_services());
    let all: Vec<_> = all.chain(certificates_of_cert_manager()).collect();
    assert!(all.len() >= 30, "{}", all.len());
    let mut wrong = Vec::new();
    for (spec, sentence) in all {
        match setup.apply("hello", spec.clone()).await {
            Ok(_) => wrong.push(format!("{spec} is taken")),
            Err(refusal) if !refusal.to_string().contains(sentence) => {
                wrong.push(format!("{spec}: {refusal}"))
            }
            Err(_) => {}
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    setup.end().await;
}

#[tokio::test]
async fn job_consumers_are_validated_in_both_kinds() {
    let setup = TestNamespace::new("jobs").await;
    let queues = setup.api::<NamespaceQueue>();
    let parameters = PatchParams::apply("warren-tests");
    let apply_both = async |fields: &Value| {
        let mut consumer =
            json!({"name": "c", "target": {"kind": "CronJob", "name": "c"}, "maxReplicas": 2});
        for (field, value) in fields.as_object().unwrap() {
            consumer[field] = value.clone();
        }
        let spec = json!({"messageQueue": {"name": "hello", "namespace": setup.namespace}, "consumers": [consumer]});
        let object = json!({"apiVersion": "warrenmq.dev/v1beta1", "kind": "Queue", "metadata": {"name": "q"}, "spec": spec});
        let as_queue = queues.patch("q", &parameters, &Patch::Apply(object)).await;
        consumer["queue"] = json!("q");
        let as_entry = setup.apply("hello", json!({"consumers": [consumer]})).await;
        [as_entry.map(drop), as_queue.map(drop)]
    };
    let no_effect = "a CronJob target starts one Job per message, so remove";
    let target =
        |version, kind| json!({"target": {"apiVersion": version, "kind": kind, "name": "c"}});
    for (fields, sentence) in [
        (json!({"depthPerReplica": 1}), no_effect),
        (json!({"drainWithin": "5s"}), no_effect),
        (json!({"minReplicas": 1}), no_effect),
        (json!({"cooldown": "5s"}), no_effect),
        (json!({"protectBusyPods": true}), no_effect),
        (target("apps/v1", "CronJob"), "must be batch/v1"),
        (
            target("apps/v1", "Deployment"),
            "set either depthPerReplica or drainWithin",
        ),
    ] {
        for result in apply_both(&fields).await {
            let refusal = result.expect_err(sentence).to_string();
            assert!(refusal.contains(sentence), "{fields}: {refusal}");
        }
    }
    for fields in [
        json!({}),
        json!({"paused": true, "minReplicas": 0}),
        target("batch/v1", "CronJob"),
    ] {
        apply_both(&fields)
            .await
            .into_iter()
            .for_each(Result::unwrap);
    }
    setup.end().await;
}

#[tokio::test]
async fn fairness_keys_limits_and_backoff_are_validated_in_both_kinds() {
    let setup = TestNamespace::new("limits").await;
    let queues = setup.api::<NamespaceQueue>();
    let parameters = PatchParams::apply("warren-tests");
    let apply_both = async |settings: &Value| {
        let mut spec = settings.clone();
        spec["name"] = json!("q");
        let in_topology = setup
            .apply("hello", json!({"topology": {"queues": [spec]}}))
            .await;
        spec["messageQueue"] = json!({"name": "hello", "namespace": setup.namespace});
        let object = json!({"apiVersion": "warrenmq.dev/v1beta1", "kind": "Queue", "metadata": {"name": "q"}, "spec": spec});
        let as_queue = queues.patch("q", &parameters, &Patch::Apply(object)).await;
        [in_topology.map(drop), as_queue.map(drop)]
    };
    for (settings, sentence) in queue_limits().into_iter().chain(queue_backoffs()) {
        for result in apply_both(&settings).await {
            let refusal = result.expect_err(sentence).to_string();
            assert!(refusal.contains(sentence), "{settings}: {refusal}");
        }
    }

    let key = json!({"type": "Header", "header": "tenant"});
    let ordered = json!({"orderingKey": key, "fairnessKey": key, "limits": {"maxDeliveryRatePerKey": "100/15m"}});
    for settings in [ordered, json!({})] {
        apply_both(&settings)
            .await
            .into_iter()
            .for_each(Result::unwrap);
    }
    // Unlike the ordering key, these fields stay editable once the queue is declared.
    let status = Patch::Merge(json!({"status": {"virtualHost": setup.namespace}}));
    queues
        .patch_status("q", &PatchParams::default(), &status)
        .await
        .unwrap();
    let limits = json!({
        "maxUnacked": u32::MAX, "maxDeliveryRate": "999999999/9999d", "maxUnackedPerKey": 1, "maxDeliveryRatePerKey": "30/m",
    });
    for settings in [
        json!({"fairnessKey": key, "limits": limits}),
        json!({"fairnessKey": {"type": "RoutingKey"}, "limits": {"maxUnacked": 1}}),
        json!({"type": "quorum", "backoff": {}}),
        json!({"type": "quorum", "backoff": {"min": "1m30s", "max": "24h"}}),
        json!({}),
    ] {
        apply_both(&settings)
            .await
            .into_iter()
            .for_each(Result::unwrap);
    }
    setup.end().await;
}
