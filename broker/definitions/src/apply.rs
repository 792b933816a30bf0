//! Applies definitions to a running node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::RecvError;
use warren_amqp::ReplyCode;
use warren_core::session::MetadataRequest;
use warren_core::topology::{Action, Administration, Identity, Request, Topology};
use warren_core::{ConnectionId, Exception};
use warren_node::authentication::Authenticator;
use warren_node::limits::METADATA_REQUESTS_AT_ONCE;
use warren_node::mailbox::metadata::{MetadataHandle, MetadataResult};

use crate::requests::RESERVED_PREFIX;
use crate::{Definition, Definitions, Missing, Skipped, policies, unnamed_limits};

/// The parts of the node that [`apply`] uses.
#[derive(Clone)]
pub struct Importer {
    /// The current topology.
    pub topology: Arc<ArcSwap<Topology>>,
    /// The task that applies topology changes.
    pub metadata: MetadataHandle,
    /// Knows the node's own user, and hashes passwords.
    pub authentication: Arc<Authenticator>,
}

impl Importer {
    /// Sends a request in the name of the node. Returns the reason if the topology refuses it.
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

/// Applies definitions in the name of `user`, and returns the entries that are skipped.
///
/// # Errors
/// The node stops.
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

/// The state of one call of [`apply`].
struct Import<'a> {
    user: &'a Arc<str>,
    importer: &'a Importer,
    /// The policies that are not sent yet, by virtual host.
    policies: BTreeMap<Arc<str>, Definition>,
    /// Requests without an answer.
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
                // An earlier file of the directory may have set the other limits.
                self.receive_answers(0).await?;
                unnamed_limits::keep_unnamed(
                    &mut definition.request,
                    &named,
                    &self.importer.topology.load(),
                );
            }
            // Without a backlog, the policies can come first. No queue then exists without them, even after a crash.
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

    /// Applies the remaining policies. They act on a backlog at once, so the routes of its dead letters have to exist.
    async fn apply_policies(&mut self) -> Result<(), RecvError> {
        let missing = self.missing();
        let vhosts_in_use = vhosts_with_queues(&self.importer.topology.load());
        for (vhost, policies) in std::mem::take(&mut self.policies) {
            if vhosts_in_use.contains(&vhost) && missing.contains(&Missing::Route(vhost)) {
                let reason = "their dead letters could need an exchange, queue or binding that was refused; \
                              correct that error and import again";
                self.skipped.push(policies.skipped(reason, true));
            } else {
                self.send(policies).await?;
            }
        }
        self.receive_answers(0).await
    }

    /// Creates the shovels, except those that would fill queues with outdated policies.
    async fn start_shovels(&mut self, shovels: Vec<Definition>) -> Result<(), RecvError> {
        let missing = self.missing();
        for shovel in shovels {
            if missing.contains(&Missing::Policies(Arc::clone(&shovel.request.vhost))) {
                let reason = "the policies of its virtual host are not applied";
                self.skipped.push(shovel.skipped(reason, true));
            } else {
                self.send(shovel).await?;
            }
        }
        self.receive_answers(0).await
    }

    /// Returns the objects that are missing because of errors.
    fn missing(&self) -> BTreeSet<Missing> {
        self.skipped
            .iter()
            .filter(|skipped| skipped.is_error)
            .filter_map(|skipped| skipped.missing.clone())
            .collect()
    }

    async fn send(&mut self, mut definition: Definition) -> Result<(), RecvError> {
        // An import needs no permissions beyond the tag `administrator`, which the caller has. A shovel keeps the
        // permissions of its owner.
        definition.request.identity = match definition.owner.take() {
            Some(owner) => Identity::User(owner),
            None => Identity::Node(Arc::clone(self.user)),
        };
        let request = MetadataRequest::Topology(definition.request.clone());
        let answer = self.importer.metadata.request(request);
        self.pending.push_back((definition, answer));
        // Requests that wait together become durable together. The next batch waits while the metadata task handles one.
        self.receive_answers(2 * METADATA_REQUESTS_AT_ONCE).await
    }

    /// Waits until at most `remaining` requests have no answer, and records the refused ones.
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

/// Returns the node's own user. That user has all permissions. Stored users replace the built-in one.
fn node_user(list: &[Definition], importer: &Importer) -> Option<String> {
    let authentication = &importer.authentication;
    let is_replaced =
        !authentication.configures_node_user() && list.iter().any(Definition::creates_user);
    if is_replaced {
        return None;
    }
    authentication.node_user(&importer.topology.load())
}

/// Keeps the first report of a skipped entry. The entry can need several requests, which all fail.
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

    /// Returns true if the definition is about a user or the permissions of one.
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

    /// Returns true for permissions that the node's own user has already.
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

    /// Hashes the password of a user without a password hash.
    ///
    /// # Errors
    /// The configuration names this user, or the password cannot be hashed.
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

    /// Describes why the topology refuses the request.
    pub(crate) fn refused(&self, refusal: &Exception) -> Skipped {
        let (Exception::Channel { code, text } | Exception::Connection { code, text }) = refusal;
        let is_binding = matches!(
            self.request.action,
            Action::BindQueue(_) | Action::BindExchange(_)
        );
        if refusal.is_inequivalent_declaration() {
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
