//! Applies definitions to a running node.

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::RecvError;
use warren_amqp::ReplyCode;
use warren_core::Exception;
use warren_core::session::MetadataRequest;
use warren_core::topology::{Action, Administration, Identity, Topology};
use warren_node::authentication::Authenticator;
use warren_node::limits::METADATA_REQUESTS_AT_ONCE;
use warren_node::mailbox::metadata::{MetadataHandle, MetadataResult};

use super::requests::RESERVED_PREFIX;
use super::{Definition, Definitions, Skipped, policies};

/// The parts of the node that [`apply`] uses.
#[derive(Clone)]
pub(crate) struct Importer {
    pub(crate) topology: Arc<ArcSwap<Topology>>,
    pub(crate) metadata: MetadataHandle,
    /// Knows the node's own user, and hashes passwords.
    pub(crate) authentication: Arc<Authenticator>,
}

/// Applies definitions in the name of `user`, and returns the entries that are skipped.
///
/// # Errors
/// The node stops.
pub(crate) async fn apply(
    definitions: Definitions,
    user: &Arc<str>,
    importer: &Importer,
) -> Result<Vec<Skipped>, RecvError> {
    let Definitions {
        mut list,
        mut skipped,
        ..
    } = definitions;
    policies::combine(&mut list);
    let node_user = node_user(&list, importer);
    let mut pending = VecDeque::new();
    let mut refused_user = None;
    for mut definition in list {
        if refused_user.as_ref() == Some(&definition.entry)
            || definition.grants_all_permissions_to(node_user.as_deref())
        {
            continue;
        }
        if let Err(reason) = definition.prepare_user(importer).await {
            skipped.push(definition.skipped(reason, true));
            refused_user = Some(definition.entry);
            continue;
        }
        // An import needs no permissions beyond the tag `administrator`, which the caller has. A shovel keeps the
        // permissions of its owner.
        definition.request.identity = match definition.owner.take() {
            Some(owner) => Identity::User(owner),
            None => Identity::Node(Arc::clone(user)),
        };
        let unanswered = if definition.request.action.changes_policies() {
            // Policies can wait for dead letters. A new queue that overtook them would get messages under the earlier policies.
            0
        } else {
            // Requests that wait together become durable together. The next batch waits while the metadata task handles one.
            2 * METADATA_REQUESTS_AT_ONCE
        };
        let request = MetadataRequest::Topology(definition.request.clone());
        pending.push_back((definition, importer.metadata.request(request)));
        receive_answers(&mut pending, unanswered, &mut skipped).await?;
    }
    receive_answers(&mut pending, 0, &mut skipped).await?;
    report_once(&mut skipped);
    Ok(skipped)
}

/// Waits until at most `remaining` requests have no answer, and adds the refused ones to `skipped`.
async fn receive_answers(
    pending: &mut VecDeque<(Definition, Receiver<MetadataResult>)>,
    remaining: usize,
    skipped: &mut Vec<Skipped>,
) -> Result<(), RecvError> {
    while pending.len() > remaining
        && let Some((definition, answer)) = pending.pop_front()
    {
        if let Err(refusal) = answer.await? {
            skipped.push(definition.refused(&refusal));
        }
    }
    Ok(())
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
pub(super) fn report_once(skipped: &mut Vec<Skipped>) {
    skipped.dedup_by(|next, first| next.entry == first.entry && next.is_whole && first.is_whole);
}

impl Definition {
    pub(super) fn creates_user(&self) -> bool {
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
    pub(crate) fn concerns_user(&self) -> bool {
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
    pub(super) fn grants_all_permissions_to(&self, node_user: Option<&str>) -> bool {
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
        Skipped {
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
    pub(super) fn refused(&self, refusal: &Exception) -> Skipped {
        let (Exception::Channel { code, text } | Exception::Connection { code, text }) = refusal;
        let is_binding = matches!(
            self.request.action,
            Action::BindQueue(_) | Action::BindExchange(_)
        );
        if text.starts_with("inequivalent arg") {
            let reason = format!("{text}; to replace what exists, delete it and import again");
            return self.skipped(reason, false);
        }
        match code {
            // RabbitMQ exports bindings of exclusive queues, but not the queues.
            ReplyCode::NotFound if is_binding => self.skipped(text, false),
            ReplyCode::NotFound => self.skipped(format!("{text}; add it to the definitions"), true),
            // Types of RabbitMQ's plugins have this prefix.
            _ => self.skipped(text, !text.starts_with("unknown exchange type 'x-")),
        }
    }
}
