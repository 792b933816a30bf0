//! Checks a CronJob that serves as a template, and builds Jobs from it.
//!
//! The template stays JSON, because our Kubernetes types would drop the fields of newer clusters.

use serde_json::{Value, json};

/// Label of the Jobs and their pods, with the name of the CronJob.
///
/// The Jobs have no owner. The CronJob controller would warn about Jobs that it didn't start, and deleting the template would
/// kill them in the middle of their work.
pub(super) const TEMPLATE_LABEL: &str = "warrenmq.dev/job-template";

/// The program that injection adds to a container.
pub(super) const WORKER: &str = "/warren/work";

/// Default for `ttlSecondsAfterFinished`.
const TTL_SECONDS: u32 = 3_600;

/// Fields of a Job's spec that would make Kubernetes run a second pod, or that need several pods.
const REMOVED_FIELDS: [&str; 5] = [
    "podFailurePolicy",
    "successPolicy",
    "completionMode",
    "backoffLimitPerIndex",
    "maxFailedIndexes",
];

/// A CronJob whose owner has agreed to have Jobs started from it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Template {
    name: String,
    /// The CronJob's `spec.jobTemplate`.
    job: Value,
}

impl Template {
    /// Checks the `spec` of the CronJob `name`.
    ///
    /// # Errors
    /// What the user has to change, unless the CronJob is suspended and handles one message of `queue`.
    pub(super) fn new(name: &str, spec: &Value, queue: &str) -> Result<Self, String> {
        if spec["suspend"] != true {
            return Err("set `suspend: true`, or its schedule would start Jobs too".into());
        }
        let job = &spec["jobTemplate"];
        let mut containers = items(&job["spec"]["template"]["spec"]["containers"]);
        let Some(worker) = containers.find(|it| it["command"][0] == WORKER) else {
            return Err(format!(
                "set the container's command to [{WORKER}, {queue}, --once, --, YOUR_COMMAND]"
            ));
        };
        let words = items(&worker["command"]).chain(items(&worker["args"]));
        let options: Vec<&str> = words
            .filter_map(Value::as_str)
            .take_while(|word| *word != "--")
            .collect();
        if !options.contains(&"--once") {
            return Err(format!(
                "add --once to the options of {WORKER}, so that each Job ends after one message"
            ));
        }
        // The kubelet expands $(VARIABLE), so that could be the queue's name.
        if !options.iter().any(|it| *it == queue || it.contains("$(")) {
            return Err(format!("make {WORKER} consume from queue '{queue}'"));
        }
        Ok(Self {
            name: name.to_owned(),
            job: job.clone(),
        })
    }

    /// Returns a Job that runs a single pod once, so that only the queue retries.
    pub(super) fn job(&self, name: &str) -> Value {
        let metadata = &self.job["metadata"];
        let mut job = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": name, "labels": metadata["labels"], "annotations": metadata["annotations"]},
            "spec": self.job["spec"],
        });
        job["metadata"]["labels"][TEMPLATE_LABEL] = json!(self.name);
        let spec = &mut job["spec"];
        spec["template"]["metadata"]["labels"][TEMPLATE_LABEL] = json!(self.name);
        spec["template"]["spec"]["restartPolicy"] = json!("Never");
        spec["backoffLimit"] = json!(0);
        spec["completions"] = json!(1);
        spec["parallelism"] = json!(1);
        if spec["ttlSecondsAfterFinished"].is_null() {
            spec["ttlSecondsAfterFinished"] = json!(TTL_SECONDS);
        }
        if let Some(fields) = spec.as_object_mut() {
            fields.retain(|field, _| !REMOVED_FIELDS.contains(&field.as_str()));
        }
        job
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cron_job(command: &str, args: &[&str]) -> Value {
        let command: Vec<&str> = command.split(' ').collect();
        let containers = json!([{"name": "proxy"}, {"command": command, "args": args}]);
        let pod = json!({"containers": containers, "restartPolicy": "OnFailure", "newField": 1});
        json!({"suspend": true, "jobTemplate": {"spec": {"template": {"spec": pod}}}})
    }

    #[test]
    fn template_must_be_suspended_and_take_one_message_of_the_queue() {
        let check = |spec: &Value| Template::new("encode", spec, "videos");
        check(&cron_job("/warren/work videos --once -- run", &[])).unwrap();
        check(&cron_job("/warren/work", &["--once", "$(QUEUE)"])).unwrap();
        let mut scheduled = cron_job("/warren/work videos --once -- run", &[]);
        scheduled["suspend"] = json!(false);
        for (spec, fix) in [
            (scheduled, "suspend: true"),
            (cron_job("backup", &[]), "[/warren/work, videos, --once"),
            (
                cron_job("/warren/work videos -- run --once", &[]),
                "add --once",
            ),
            (
                cron_job("/warren/work mail --once -- videos", &[]),
                "'videos'",
            ),
        ] {
            let error = check(&spec).unwrap_err();
            assert!(error.contains(fix), "{error}");
        }
    }

    #[test]
    fn job_runs_one_pod_once_and_keeps_the_rest_of_the_template() {
        let mut spec = cron_job("/warren/work videos --once -- run", &[]);
        let job_of = |spec: &Value| {
            Template::new("encode", spec, "videos")
                .unwrap()
                .job("encode-1")
        };
        assert_eq!(job_of(&spec)["spec"]["ttlSecondsAfterFinished"], 3_600);

        spec["jobTemplate"]["metadata"] = json!({"name": "other", "labels": {"team": "media"}});
        let settings = &mut spec["jobTemplate"]["spec"];
        settings["ttlSecondsAfterFinished"] = json!(0);
        settings["backoffLimit"] = json!(6);
        settings["parallelism"] = json!(4);
        settings["podFailurePolicy"] = json!({"rules": [{"action": "Ignore"}]});
        let mut pod = settings["template"]["spec"].clone();
        pod["restartPolicy"] = json!("Never");
        let job = job_of(&spec);
        assert_eq!(job["metadata"]["name"], "encode-1");
        assert_eq!(
            job["metadata"]["labels"],
            json!({"team": "media", TEMPLATE_LABEL: "encode"})
        );
        let template = json!({"metadata": {"labels": {TEMPLATE_LABEL: "encode"}}, "spec": pod});
        assert_eq!(
            job["spec"],
            json!({"backoffLimit": 0, "completions": 1, "parallelism": 1, "ttlSecondsAfterFinished": 0, "template": template})
        );
    }
}
