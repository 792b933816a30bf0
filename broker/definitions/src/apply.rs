//! Applies definitions to a running node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::RecvError;
use warren_amqp::ReplyCode;
use warren_auth::Authenticator;
use warren_engine::limits::METADATA_REQUESTS_AT_ONCE;
use warren_engine::mailbox::metadata::{MetadataHandle, MetadataResult};
use warren_model::{ConnectionId, Exception};
use warren_session::MetadataRequest;
use warren_topology::{Action, Administration, Identity, Request, Topology};

use crate::requests::RESERVED_PREFIX;
use crate::{Definition, Definitions, Missing, Skipped, policies, unnamed_limits};

/// The parts of the node that [`apply`] uses.
#[derive(Clone)]
pub struct Importer {
    /// The current topology.
    pub topology: Arc<ArcSwap<Topology>>,
    /// The task that applies topology changes.
    pub metadata: MetadataHandle,
    /// Identifies the node's own user and hashes passwords.
    pub authentication: Arc<Authenticator>,
}

impl Importer {
    /// Sends a request as the node itself. Returns the exception if the request is rejected.
    pub async fn administer(&self, vhost: Arc<str>, asked: Administration) -> Option<Exception> {
        let request = MetadataRequest::Topology(Request {
            connection: ConnectionId::NODE,
            identity: Identity::Node(Arc::from("node")),
            vhost,
            action: Action::Administer(asked),
        });
        self.metadata.request(request).await.ok()?.err()
    }
}

/// Applies definitions on behalf of `user` and returns the entries that were skipped.
///
/// # Errors
/// Fails if the node shuts down during the import.
pub async fn apply(
    definitions: Definitions,
    user: &Arc<str>,
    importer: &Importer,
) -> Result<Vec<Skipped>, RecvError> {
    let Definitions {
        mut list, skipped, ..
    } = definitions;
    let policies = policies::take_combined(&mut list);
    let shovels: Vec<_> = list.extract_if(.., |it| it.is_shovel()).collect();
    let mut import = Import {
        user,
        importer,
        policies,
        pending: VecDeque::new(),
        skipped,
    };
    import.apply_objects(list).await?;
    import.apply_policies().await?;
    import.start_shovels(shovels).await?;
    report_once(&mut import.skipped);
    Ok(import.skipped)
}

/// An import in progress.
struct Import<'a> {
    user: &'a Arc<str>,
    importer: &'a Importer,
    /// Policies not yet sent, by virtual host.
    policies: BTreeMap<Arc<str>, Definition>,
    /// Requests in flight.
    pending: VecDeque<(Definition, Receiver<MetadataResult>)>,
    skipped: Vec<Skipped>,
}

impl Import<'_> {
    /// Applies all definitions other than policies and shovels.
    async fn apply_objects(&mut self, list: Vec<Definition>) -> Result<(), RecvError> {
        let vhosts_in_use = vhosts_with_queues(&self.importer.topology.load());
        let node_user = node_user(&list, self.importer);
        let mut refused_user = None;
        for mut definition in list {
            if refused_user.as_ref() == Some(&definition.entry)
                || definition.grants_all_permissions_to(node_user.as_deref())
            {
                continue;
            }
            if let Err(reason) = definition.prepare_user(self.importer).await {
                self.skipped.push(definition.skipped(reason, true));
                refused_user = Some(definition.entry);
                continue;
            }
            if let Some(named) = definition.named_limits.take() {
                // Let earlier requests land first: another file in the directory may have set the other limits.
                self.receive_answers(0).await?;
                unnamed_limits::keep_unnamed(
                    &mut definition.request,
                    &named,
                    &self.importer.topology.load(),
                );
            }
            // If the vhost has no queues yet, send its policies first, so that not even a crash leaves a queue without
            // them.
            let Request { vhost, action, .. } = &definition.request;
            if matches!(action, Action::DeclareQueue(_))
                && !vhosts_in_use.contains(vhost)
                && let Some(policies) = self.policies.remove(vhost)
            {
                self.send(policies).await?;
            }
            self.send(definition).await?;
        }
        self.receive_answers(0).await
    }

    /// Applies the remaining policies. These go last because a policy can dead-letter an existing backlog immediately,
    /// and the dead-letter routes must exist by then.
    async fn apply_policies(&mut self) -> Result<(), RecvError> {
        let missing = self.missing();
        let vhosts_in_use = vhosts_with_queues(&self.importer.topology.load());
        for (vhost, policies) in std::mem::take(&mut self.policies) {
            if vhosts_in_use.contains(&vhost) && missing.contains(&Missing::Route(vhost)) {
                let reason = "they could dead-letter messages to an exchange, queue or binding that failed to import; \
                              fix that error and import again";
                self.skipped.push(policies.skipped(reason, true));
            } else {
                self.send(policies).await?;
            }
        }
        self.receive_answers(0).await
    }

    /// Creates the shovels, skipping those in virtual hosts whose policies failed to apply.
    async fn start_shovels(&mut self, shovels: Vec<Definition>) -> Result<(), RecvError> {
        let missing = self.missing();
        for shovel in shovels {
            if missing.contains(&Missing::Policies(Arc::clone(&shovel.request.vhost))) {
                let reason = "the policies of its virtual host failed to import";
                self.skipped.push(shovel.skipped(reason, true));
            } else {
                self.send(shovel).await?;
            }
        }
        self.receive_answers(0).await
    }

    /// Returns the objects that failed to import.
    fn missing(&self) -> BTreeSet<Missing> {
        self.skipped
            .iter()
            .filter(|skipped| skipped.is_error)
            .filter_map(|skipped| skipped.missing.clone())
            .collect()
    }

    async fn send(&mut self, mut definition: Definition) -> Result<(), RecvError> {
        // The caller is an administrator, so no further permission checks apply. Shovels still run as their owner.
        definition.request.identity = match definition.owner.take() {
            Some(owner) => Identity::User(owner),
            None => Identity::Node(Arc::clone(self.user)),
        };
        let request = MetadataRequest::Topology(definition.request.clone());
        let answer = self.importer.metadata.request(request);
        self.pending.push_back((definition, answer));
        // Pipeline requests so that they share a commit, keeping one batch queued while the metadata task handles
        // another.
        self.receive_answers(2 * METADATA_REQUESTS_AT_ONCE).await
    }

    /// Waits until at most `remaining` requests are in flight, recording any rejections.
    async fn receive_answers(&mut self, remaining: usize) -> Result<(), RecvError> {
        while self.pending.len() > remaining
            && let Some((definition, answer)) = self.pending.pop_front()
        {
            if let Err(refusal) = answer.await? {
                self.skipped.push(definition.refused(&refusal));
            }
        }
        Ok(())
    }
}

fn vhosts_with_queues(topology: &Topology) -> BTreeSet<Arc<str>> {
    topology
        .vhosts()
        .filter(|vhost| vhost.queues().next().is_some())
        .map(|vhost| Arc::clone(vhost.name()))
        .collect()
}

/// Returns the node's own all-powerful user, unless this import replaces the built-in user by creating others.
fn node_user(list: &[Definition], importer: &Importer) -> Option<String> {
    let authentication = &importer.authentication;
    let is_replaced =
        !authentication.configures_node_user() && list.iter().any(Definition::creates_user);
    if is_replaced {
        return None;
    }
    authentication.node_user(&importer.topology.load())
}

/// Deduplicates reports: one entry can expand to several requests, each of which fails.
pub(crate) fn report_once(skipped: &mut Vec<Skipped>) {
    skipped.dedup_by(|next, first| next.entry == first.entry && next.is_whole && first.is_whole);
}

impl Definition {
    pub(crate) fn creates_user(&self) -> bool {
        matches!(
            &self.request.action,
            Action::Administer(Administration::PutUser { .. })
        )
    }

    /// Returns true if the definition is a shovel.
    pub(crate) fn is_shovel(&self) -> bool {
        matches!(
            &self.request.action,
            Action::Administer(Administration::PutShovel { .. })
        )
    }

    /// Returns whether this creates a user or sets a user's permissions.
    pub fn concerns_user(&self) -> bool {
        matches!(
            &self.request.action,
            Action::Administer(
                Administration::PutUser { .. }
                    | Administration::SetPermissions { .. }
                    | Administration::SetTopicPermissions { .. }
            )
        )
    }

    /// Returns whether this grants the node's own user the full access it already has.
    pub(crate) fn grants_all_permissions_to(&self, node_user: Option<&str>) -> bool {
        let Action::Administer(Administration::SetPermissions {
            user,
            configure,
            write,
            read,
        }) = &self.request.action
        else {
            return false;
        };
        node_user == Some(user) && [configure, write, read].into_iter().all(|one| one == ".*")
    }

    /// Hashes the user's password if it was given in plain text.
    ///
    /// # Errors
    /// Fails if the user is defined in the configuration or the password can't be hashed.
    async fn prepare_user(&mut self, importer: &Importer) -> Result<(), String> {
        let Action::Administer(Administration::PutUser { name, password, .. }) =
            &mut self.request.action
        else {
            return Ok(());
        };
        if importer.authentication.is_reserved(name) {
            return Err(format!(
                "user '{name}' is the node's own user, which the configuration defines"
            ));
        }
        if let Some(plain) = self.password.take() {
            let hash = importer.authentication.hash_for(name, plain).await;
            *password = Some(hash.map_err(|error| error.to_string())?);
        }
        Ok(())
    }

    fn skipped(&self, reason: impl std::fmt::Display, is_error: bool) -> Skipped {
        let vhost = Arc::clone(&self.request.vhost);
        let missing = match &self.request.action {
            action if action.changes_policies() => Some(Missing::Policies(vhost)),
            Action::Administer(_) => None,
            _ => Some(Missing::Route(vhost)),
        };
        Skipped {
            missing,
            entry: Arc::clone(&self.entry),
            reason: reason.to_string(),
            is_whole: true,
            is_error,
            is_restriction: false,
            is_reserved: matches!(
                &self.request.action,
                Action::BindQueue(bind) if bind.destination.starts_with(RESERVED_PREFIX)
            ),
        }
    }

    /// Builds the report for a rejected request.
    pub(crate) fn refused(&self, refusal: &Exception) -> Skipped {
        let (Exception::Channel { code, text } | Exception::Connection { code, text }) = refusal;
        let is_binding = matches!(
            self.request.action,
            Action::BindQueue(_) | Action::BindExchange(_)
        );
        if warren_topology::is_inequivalent_declaration(refusal) {
            let reason = format!("{text}; to replace what exists, delete it and import again");
            return self.skipped(reason, false);
        }
        match code {
            // RabbitMQ exports bindings of exclusive queues, but not the queues.
            ReplyCode::NotFound if is_binding => self.skipped(text, false),
            ReplyCode::NotFound => self.skipped(format!("{text}; add it to the definitions"), true),
            _ => self.skipped(text, true),
        }
    }
}
