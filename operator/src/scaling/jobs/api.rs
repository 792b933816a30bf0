//! The API server requests for one template and its Jobs. Nothing here is cached, because a stale list would start duplicates.

use std::collections::HashMap;
use std::fmt::Debug;

use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Container, Pod};
use kube::api::{ApiResource, DynamicObject, ListParams, PartialObjectMeta, PostParams};
use kube::{Api, Client, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::template::{TEMPLATE_LABEL, Template, WORKER};
use crate::platform::api_server::{REQUEST_TIMEOUT, with_timeout};
use crate::scaling::pods::clients;
use warren_crds::Target;
use warren_crds::names::FIELD_MANAGER;

/// Objects in one response of the API server. We keep only a few fields of each.
const PAGE_SIZE: u32 = 100;

/// An unfinished Job.
pub(super) struct ListedJob {
    pub(super) name: String,
    /// The UID and addresses by which the broker may know the Job's pod.
    pub(super) clients: Vec<String>,
    /// Whether the container that runs the worker has terminated.
    pub(super) has_exited: bool,
}

pub(super) struct JobsApi {
    client: Client,
    namespace: String,
    target: Target,
    /// Jobs are named `TEMPLATE-NUMBER`, and the number advances only once its Job is known to exist. If the response to a
    /// create is lost, or a previous operator's request is still on its way, we therefore hit the same name instead of
    /// starting a second Job.
    next_number: u64,
    /// Whether `next_number` is above the numbers of all existing Jobs, as far as we know.
    is_number_current: bool,
}

impl JobsApi {
    pub(super) fn new(client: Client, namespace: String, target: Target) -> Self {
        Self {
            client,
            namespace,
            target,
            next_number: 1,
            is_number_current: false,
        }
    }

    /// Returns the `spec` of the CronJob, or `None` if it doesn't exist.
    pub(super) async fn cron_job(&self) -> Result<Option<Value>, kube::Error> {
        // The name comes from a tenant and ends up in the request path.
        if !self.target.is_valid() {
            let message = "the name of the target is invalid";
            return Err(kube::Error::Service(message.into()));
        }
        let api = self.untyped(&ApiResource::erase::<CronJob>(&()));
        let cron_job = with_timeout(REQUEST_TIMEOUT, api.get_opt(&self.target.name)).await?;
        Ok(cron_job.map(|mut it| it.data["spec"].take()))
    }

    /// Lists the Jobs that have neither succeeded nor failed.
    pub(super) async fn unfinished(&mut self) -> Result<Vec<ListedJob>, kube::Error> {
        // The number comes first, so that a Job that appears between the two lists can't be both uncounted and skipped.
        if !self.is_number_current {
            self.skip_used_numbers().await?;
        }
        let mut jobs = HashMap::new();
        self.for_each(self.api(), "status.successful=0", |job: Job| {
            if !is_finished(&job) {
                let listed = ListedJob {
                    name: job.name_any(),
                    clients: Vec::new(),
                    has_exited: false,
                };
                jobs.insert(job.uid().unwrap_or_default(), listed);
            }
        })
        .await?;
        if !jobs.is_empty() {
            let alive = "status.phase!=Succeeded,status.phase!=Failed";
            self.for_each(self.api(), alive, |pod: Pod| {
                for owner in pod.owner_references() {
                    if let Some(job) = jobs.get_mut(&owner.uid) {
                        let clients = clients(&pod).into_iter().map(str::to_owned);
                        job.clients.extend(clients);
                        job.has_exited = has_worker_exited(&pod);
                    }
                }
            })
            .await?;
        }
        Ok(jobs.into_values().collect())
    }

    /// Creates a Job and returns its name. Returns `None` if the name is taken, in which case the caller must count again.
    pub(super) async fn create(
        &mut self,
        template: &Template,
    ) -> Result<Option<String>, kube::Error> {
        let name = format!("{}-{}", self.target.name, self.next_number);
        let job = serde_json::from_value(template.job(&name)).map_err(kube::Error::SerdeError)?;
        let parameters = PostParams {
            field_manager: Some(FIELD_MANAGER.into()),
            ..PostParams::default()
        };
        let api = self.untyped(&ApiResource::erase::<Job>(&()));
        let created = match with_timeout(REQUEST_TIMEOUT, api.create(&parameters, &job)).await {
            Ok(_) => Some(name),
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => {
                self.is_number_current = false;
                None
            }
            Err(error) => return Err(error),
        };
        self.next_number += 1;
        Ok(created)
    }

    async fn skip_used_numbers(&mut self) -> Result<(), kube::Error> {
        let mut next = self.next_number;
        self.for_each(self.api(), "", |job: PartialObjectMeta<Job>| {
            if let Some((_, number)) = job.name_any().rsplit_once('-')
                && let Ok(number) = number.parse::<u32>()
            {
                next = next.max(u64::from(number) + 1);
            }
        })
        .await?;
        self.next_number = next;
        self.is_number_current = true;
        Ok(())
    }

    /// Visits the objects that carry the template's label and match the field selector `fields`.
    async fn for_each<K: Clone + Debug + DeserializeOwned>(
        &self,
        api: Api<K>,
        fields: &str,
        mut visit: impl FnMut(K),
    ) -> Result<(), kube::Error> {
        let mut parameters = ListParams::default()
            .labels(&format!("{TEMPLATE_LABEL}={}", self.target.name))
            .fields(fields)
            .limit(PAGE_SIZE);
        loop {
            let page = with_timeout(REQUEST_TIMEOUT, api.list(&parameters)).await?;
            page.items.into_iter().for_each(&mut visit);
            parameters.continue_token = page.metadata.continue_.filter(|it| !it.is_empty());
            if parameters.continue_token.is_none() {
                return Ok(());
            }
        }
    }

    fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
    {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    fn untyped(&self, resource: &ApiResource) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), &self.namespace, resource)
    }
}

fn is_finished(job: &Job) -> bool {
    let status = job.status.iter();
    let mut conditions = status.flat_map(|status| status.conditions.iter().flatten());
    job.metadata.deletion_timestamp.is_some()
        || conditions.any(|it| it.status == "True" && ["Complete", "Failed"].contains(&&*it.type_))
}

fn has_worker_exited(pod: &Pod) -> bool {
    let mut containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let is_worker = |it: &&Container| {
        it.command
            .iter()
            .flatten()
            .next()
            .is_some_and(|it| it == WORKER)
    };
    let (Some(worker), Some(status)) = (containers.find(is_worker), &pod.status) else {
        return false;
    };
    let mut statuses = status.container_statuses.iter().flatten();
    statuses.any(|it| {
        it.name == worker.name && it.state.as_ref().is_some_and(|it| it.terminated.is_some())
    })
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http::{Method, Request, Response};
    use kube::client::Body;
    use serde_json::json;
    use tower::service_fn;

    use super::*;

    /// An API server that lists only the Job `encode-7`, and loses its response to the first create.
    fn forgetful_server(created: &Arc<Mutex<Vec<Value>>>) -> Client {
        let created = Arc::clone(created);
        let service = service_fn(move |request: Request<Body>| {
            let created = Arc::clone(&created);
            async move {
                let respond = |code: u16, body: Value| {
                    let body = Body::from(body.to_string().into_bytes());
                    Ok(Response::builder().status(code).body(body).unwrap())
                };
                if request.method() == Method::GET {
                    let items = [json!({"metadata": {"name": "encode-7"}})];
                    return respond(200, json!({"metadata": {}, "items": items}));
                }
                let body = request.into_body().collect_bytes().await.unwrap();
                let job: Value = serde_json::from_slice(&body).unwrap();
                let mut created = created.lock().unwrap();
                if created.contains(&job["metadata"]["name"]) {
                    let status =
                        json!({"status": "Failure", "reason": "AlreadyExists", "code": 409});
                    return respond(409, status);
                }
                created.push(job["metadata"]["name"].clone());
                match created.len() {
                    1 => Err(std::io::Error::other("connection reset")),
                    _ => respond(201, job),
                }
            }
        });
        Client::new(service, "shop")
    }

    #[tokio::test]
    async fn create_with_a_lost_response_starts_no_second_job() {
        let created = Arc::default();
        let target = serde_json::from_value(json!({"kind": "CronJob", "name": "encode"})).unwrap();
        let mut api = JobsApi::new(forgetful_server(&created), "shop".into(), target);
        let pod = json!({"spec": {"containers": [{"command": ["/warren/work", "q", "--once"]}]}});
        let spec = json!({"suspend": true, "jobTemplate": {"spec": {"template": pod}}});
        let template = Template::new("encode", &spec, "q").unwrap();

        api.unfinished().await.unwrap();
        api.create(&template).await.unwrap_err();
        api.unfinished().await.unwrap();
        assert_eq!(api.create(&template).await.unwrap(), None);
        assert_eq!(*created.lock().unwrap(), ["encode-8"]);
        api.unfinished().await.unwrap();
        assert_eq!(api.create(&template).await.unwrap().unwrap(), "encode-9");
    }
}
