//! Renders the chart with Helm, compares it with the files in `operator/tests/objects/`, and tries invalid values.

use std::fs;
use std::process::{Command, Output};

use serde_json::Value;
use warren_testkit::conda::HELM;
use warren_testkit::release::workspace;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../charts/warren");

/// The API that Kubernetes has from version 1.36. The chart asks for it by this name.
const MUTATING_POLICIES: &str = "admissionregistration.k8s.io/v1/MutatingAdmissionPolicy";

fn helm(arguments: &[&str]) -> Output {
    let program = HELM.install().unwrap();
    Command::new(program).args(arguments).output().unwrap()
}

/// Renders the chart for a cluster with [`MUTATING_POLICIES`].
fn render(settings: &[&str]) -> Output {
    render_for_old_cluster(&[&["--api-versions", MUTATING_POLICIES], settings].concat())
}

fn render_for_old_cluster(settings: &[&str]) -> Output {
    let fixed = [
        "template",
        "warren",
        CHART,
        "--namespace",
        "warren",
        "--kube-version",
        "1.33.0",
    ];
    helm(&[&fixed, settings].concat())
}

/// Compares the rendered chart with a file. With `WARREN_UPDATE` set, the file is written instead.
fn check(file: &str, settings: &[&str]) {
    let output = render(settings);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let path = workspace().join("operator/tests/objects").join(file);
    if std::env::var_os("WARREN_UPDATE").is_some() {
        fs::write(&path, &output.stdout).unwrap();
    }
    let rendered = String::from_utf8(output.stdout).unwrap();
    assert!(
        rendered == fs::read_to_string(&path).unwrap(),
        "{path:?} differs from what is rendered:\n{rendered}"
    );
}

fn check_refused(setting: &str, reason: &str) {
    let output = render(&["--set", setting]);
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{setting} is taken");
    assert!(text.contains(reason), "{setting}: {text}");
}

#[test]
fn defaults_render_these_objects() {
    check("chart-defaults.yaml", &["--set", "crds.enabled=false"]);
}

#[test]
fn watched_namespaces_get_roles_and_the_cluster_none() {
    let settings = [
        "--set",
        "crds.enabled=false,watchNamespaces={orders,billing},log.format=text,rbac.userRoles=false,admissionPolicies.enabled=false,sidecar.enabled=false",
        "--set-json",
        r#"consumers.scaleTargets=[{"apiGroup":"argoproj.io","resource":"rollouts"}]"#,
    ];
    check("chart-namespaces.yaml", &settings);
}

#[test]
fn a_single_operator_has_no_lease_and_is_replaced_whole() {
    check(
        "chart-single.yaml",
        &[
            "--set",
            "crds.enabled=false,replicas=1,networkPolicy.enabled=true,rbac.userRoles=false,admissionPolicies.enabled=false,sidecar.enabled=false",
        ],
    );
}

#[test]
fn every_setting_of_a_pod_reaches_it() {
    let settings = [
        "imagePullSecrets[0].name=registry",
        "image.pullPolicy=Always",
        "image.digest=sha256:0000000000000000000000000000000000000000000000000000000000000000",
        "brokerImage.tag=next",
        "brokerImage.pullSecrets[0].name=registry",
        "clusterDomain=example.org",
        "extraEnv[0].name=HTTPS_PROXY",
        "extraEnv[0].value=http://proxy.example:3128",
        "networkPolicy.metricsFrom[0].namespaceSelector.matchLabels.name=monitoring",
        "affinity.nodeAffinity.x=y",
        "nodeSelector.disk=fast",
        "priorityClassName=high",
        "commonLabels.tenant=queues",
        "metrics.service.enabled=false",
        "serviceAccount.create=false",
        "serviceAccount.name=own",
    ];
    let settings = format!(
        "crds.enabled=false,rbac.create=false,rbac.userRoles=false,admissionPolicies.enabled=false,sidecar.enabled=false,networkPolicy.enabled=true,{}",
        settings.join(",")
    );
    check("chart-settings.yaml", &["--set", &settings]);
}

#[test]
fn the_operators_pod_meets_the_restricted_pod_security_standard() {
    let rendered = render(&["--show-only", "templates/deployment.yaml"]).stdout;
    let deployment: Value = serde_saphyr::from_str(&String::from_utf8(rendered).unwrap()).unwrap();
    let pod = &deployment["spec"]["template"]["spec"];
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(
        pod["securityContext"]["seccompProfile"]["type"],
        "RuntimeDefault"
    );
    let context = &pod["containers"][0]["securityContext"];
    assert_eq!(
        (
            &context["allowPrivilegeEscalation"],
            &context["readOnlyRootFilesystem"]
        ),
        (&false.into(), &true.into())
    );
    assert_eq!(context["capabilities"]["drop"], serde_json::json!(["ALL"]));
    let mut volumes = pod["volumes"].as_array().unwrap().iter();
    assert!(
        pod["hostNetwork"].is_null() && volumes.all(|it| it["secret"].is_object()),
        "{pod}"
    );
}

#[test]
fn dashboards_and_a_service_monitor_come_when_asked_for() {
    let settings = "crds.enabled=false,dashboards.enabled=true,dashboards.namespace=grafana,metrics.serviceMonitor.enabled=true";
    let rendered = String::from_utf8(render(&["--set", settings]).stdout).unwrap();
    let documents: Vec<Value> = serde_saphyr::from_multiple(&rendered).unwrap();
    let of_kind = |kind: &str| {
        documents
            .iter()
            .filter(|object| object["kind"] == kind)
            .collect::<Vec<_>>()
    };
    let dashboards = of_kind("ConfigMap");
    let files = fs::read_dir(format!("{CHART}/dashboards")).unwrap().count();
    assert_eq!(dashboards.len(), files);
    for dashboard in dashboards {
        let metadata = &dashboard["metadata"];
        assert_eq!(
            (
                &metadata["namespace"],
                &metadata["labels"]["grafana_dashboard"]
            ),
            (&"grafana".into(), &"1".into())
        );
        let (_, text) = dashboard["data"]
            .as_object()
            .unwrap()
            .iter()
            .next()
            .unwrap();
        let board: Value = serde_json::from_str(text.as_str().unwrap()).unwrap();
        assert!(
            board["uid"].as_str().unwrap().starts_with("warren-"),
            "{metadata}"
        );
    }
    assert_eq!(
        of_kind("ServiceMonitor")[0]["spec"]["endpoints"][0]["interval"],
        "30s"
    );
    // An alert needs the namespace of its MessageQueue, and only the series of this release.
    assert_eq!(
        of_kind("ServiceMonitor")[0]["spec"]["endpoints"][0]["honorLabels"],
        true
    );
    let alerts = of_kind("PrometheusRule")[0]["spec"]["groups"][0]["rules"].clone();
    for alert in alerts.as_array().unwrap() {
        assert!(
            alert["expr"].as_str().unwrap().contains("service="),
            "{alert}"
        );
    }
}

#[test]
fn alerts_link_to_their_runbooks() {
    let settings = "metrics.serviceMonitor.enabled=true,runbookUrl=https://example.com/alerts";
    let rendered = String::from_utf8(render(&["--set", settings]).stdout).unwrap();
    assert!(rendered.contains("runbook_url: https://example.com/alerts#warrenoperatordown"));
}

#[test]
fn the_rights_of_the_operator_are_these() {
    check("chart-rbac.yaml", &["--show-only", "templates/rbac.yaml"]);
    check(
        "chart-rbac-namespaces.yaml",
        &[
            "--show-only",
            "templates/rbac.yaml",
            "--set",
            "watchNamespaces={orders}",
        ],
    );
}

#[test]
fn only_a_value_lets_the_operator_write_routes() {
    let settings = [
        "--show-only",
        "templates/rbac.yaml",
        "--set",
        "rbac.routes=true",
    ];
    check("chart-rbac-routes.yaml", &settings);
    let rule = "backendtlspolicies]\n    verbs: [get, list, watch, delete]";
    let is_limited = |settings| {
        String::from_utf8(render(settings).stdout)
            .unwrap()
            .contains(rule)
    };
    assert!(is_limited(&settings[..2]) && !is_limited(&settings));
}

#[test]
fn no_right_has_a_wildcard_and_secrets_are_neither_listed_nor_watched_nor_deleted() {
    for settings in [
        "watchNamespaces=[]",
        r#"watchNamespaces=["orders"],rbac.tokenReviews="always""#,
    ] {
        let rendered =
            render(&["--show-only", "templates/rbac.yaml", "--set-json", settings]).stdout;
        let rendered = String::from_utf8(rendered).unwrap();
        let documents: Vec<Value> = serde_saphyr::from_multiple(&rendered).unwrap();
        let rules: Vec<&Value> = documents
            .iter()
            .filter_map(|role| role["rules"].as_array())
            .flatten()
            .collect();
        assert!(rules.len() > 5, "{rendered}");
        for rule in rules {
            let text = rule.to_string();
            assert!(
                !text.contains('*') && !text.contains("escalate") && !text.contains("impersonate"),
                "{text}"
            );
            let says =
                |key: &str, word: &str| rule[key].as_array().unwrap().contains(&Value::from(word));
            let is_read_whole = ["list", "watch", "delete", "deletecollection"]
                .iter()
                .any(|verb| says("verbs", verb));
            assert!(!(says("resources", "secrets") && is_read_whole), "{text}");
            let changes_rights = says("apiGroups", "rbac.authorization.k8s.io");
            let is_one = rule["resourceNames"] == serde_json::json!(["warren-token-reviews"]);
            let is_read_or_bound = ["get", "patch", "bind"]
                .iter()
                .filter(|verb| says("verbs", verb))
                .count();
            assert!(
                !changes_rights
                    || is_one && is_read_or_bound == rule["verbs"].as_array().unwrap().len(),
                "{text}"
            );
            let is_execution = [
                "pods/exec",
                "pods/attach",
                "pods/ephemeralcontainers",
                "serviceaccounts/token",
            ];
            assert!(
                !is_execution
                    .iter()
                    .any(|resource| says("resources", resource)),
                "{text}"
            );
        }
    }
}

#[test]
fn admission_policies_limit_the_operators_service_account() {
    let policies = |settings: &str| -> Vec<Value> {
        let settings = format!("crds.enabled=false,sidecar.enabled=false,{settings}");
        let rendered = render(&["--set", &settings]).stdout;
        let documents: Vec<Value> =
            serde_saphyr::from_multiple(&String::from_utf8(rendered).unwrap()).unwrap();
        let is_about_admission =
            |object: &Value| object["apiVersion"] == "admissionregistration.k8s.io/v1";
        documents.into_iter().filter(is_about_admission).collect()
    };
    let policies_of_own = policies("serviceAccount.name=own");
    let (bindings, limits): (Vec<_>, Vec<_>) = policies_of_own
        .iter()
        .partition(|object| object["kind"] == "ValidatingAdmissionPolicyBinding");
    for (binding, policy) in bindings.iter().zip(&limits) {
        assert_eq!(binding["spec"]["policyName"], policy["metadata"]["name"]);
        assert_eq!(
            policy["spec"]["matchConditions"][0]["expression"],
            "request.userInfo.username == 'system:serviceaccount:warren:own'"
        );
    }
    assert_eq!((bindings.len(), limits.len()), (17, 17));
    assert!(policies("admissionPolicies.enabled=false").is_empty());
}

#[test]
fn webhook_adds_the_sidecar_only_on_clusters_without_mutating_policies() {
    let injectors = |output: Output| -> Vec<Value> {
        let text = String::from_utf8(output.stdout).unwrap();
        let mut objects: Vec<Value> = serde_saphyr::from_multiple(&text).unwrap();
        objects.retain(|it| it["kind"].as_str().unwrap().starts_with("Mutating"));
        objects
    };
    let settings = ["--set", "crds.enabled=false,watchNamespaces={orders}"];
    let [policy, _binding] = &injectors(render(&settings))[..] else {
        panic!("expected a policy and its binding");
    };
    let [configuration] = &injectors(render_for_old_cluster(&settings))[..] else {
        panic!("expected only a webhook");
    };
    let (policy, webhook) = (&policy["spec"], &configuration["webhooks"][0]);
    let constraints = &policy["matchConstraints"];
    assert_eq!(webhook["rules"], constraints["resourceRules"]);
    for selector in ["namespaceSelector", "objectSelector"] {
        assert_eq!(webhook[selector], constraints[selector]);
    }
    for field in ["matchConditions", "failurePolicy", "reinvocationPolicy"] {
        assert_eq!(webhook[field], policy[field]);
    }
    let disabled = ["--set", "crds.enabled=false,sidecar.enabled=false"];
    assert!(injectors(render(&disabled)).is_empty());
    assert!(injectors(render_for_old_cluster(&disabled)).is_empty());
}

#[test]
fn the_sidecar_is_limited_to_watched_namespaces() {
    let settings = [
        "--show-only",
        "templates/sidecar.yaml",
        "--set",
        "watchNamespaces={orders,billing}",
    ];
    let rendered = String::from_utf8(render(&settings).stdout).unwrap();
    let documents: Vec<Value> = serde_saphyr::from_multiple(&rendered).unwrap();
    let constraints: Vec<&Value> = documents
        .iter()
        .map(|object| &object["spec"]["matchConstraints"])
        .filter(|constraints| !constraints.is_null())
        .collect();
    assert_eq!(constraints.len(), 2);
    for constraints in constraints {
        let selector = &constraints["namespaceSelector"]["matchExpressions"][0];
        assert_eq!(selector["values"], serde_json::json!(["orders", "billing"]));
    }
}

#[test]
fn disabled_token_reviews_are_not_reported() {
    let mentions = |settings: &str| {
        let rendered = render(&["--set", "crds.enabled=false", "--set-json", settings]).stdout;
        String::from_utf8(rendered)
            .unwrap()
            .matches("warren-token-reviews")
            .count()
    };
    let everywhere = mentions("watchNamespaces=[]");
    assert!(everywhere > 0);
    assert_eq!(
        mentions(r#"watchNamespaces=["orders"],rbac.tokenReviews="always""#),
        everywhere
    );
    assert_eq!(mentions(r#"watchNamespaces=["orders"]"#), 0);
    assert_eq!(mentions(r#"rbac.tokenReviews="never""#), 0);
}

#[test]
fn the_definition_is_rendered_unless_it_is_switched_off() {
    let rendered = |setting: &str| String::from_utf8(render(&["--set", setting]).stdout).unwrap();
    let definition = "kind: CustomResourceDefinition";
    assert!(rendered("crds.enabled=true").contains(definition));
    assert!(rendered("crds.enabled=true").contains("helm.sh/resource-policy: keep"));
    assert!(!rendered("crds.enabled=false").contains(definition));
}

#[test]
fn invalid_chart_values_are_refused_by_name() {
    check_refused("replicas=-1", "replicas");
    check_refused("metrics.serviceMonitor.interval=often", "interval");
    check_refused("dashboards.folder=x", "folder");
    check_refused("replicas=two", "replicas");
    check_refused("clusterDomain=Not_A_Domain", "clusterDomain");
    check_refused("networkPolicy.metricsFrom={all}", "metricsFrom");
    check_refused("extraEnv[0].value=1", "extraEnv");
    check_refused("image.tagg=1", "tagg");
    check_refused("log.format=xml", "format");
    check_refused("rbac.tokenReviews=yes", "tokenReviews");
    check_refused("watchNamespaces={Not_A_Name}", "watchNamespaces");
    check_refused("consumers.scaleTargets[0].resource=*", "scaleTargets");
    check_refused("image.digest=sha256:1", "digest");
    check_refused("sidecar.resources.cpu=1", "cpu");
}

#[test]
fn the_chart_passes_helms_own_lint() {
    let output = helm(&["lint", "--strict", CHART]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
}
