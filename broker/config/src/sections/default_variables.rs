//! Reads the default user and virtual host from environment variables, like RabbitMQ's container image.

use std::ffi::OsString;
use std::fmt;

use zeroize::Zeroizing;

use crate::defaults::Defaults;
use crate::error::InvalidSettings;
use crate::origin::Origin;

const WARREN_PREFIX: &str = "WARREN_DEFAULT_";

/// The variables that set the default user and virtual host.
pub(crate) const DEFAULT_VARIABLES: [&str; 3] = [
    "WARREN_DEFAULT_USER",
    "WARREN_DEFAULT_PASS",
    "WARREN_DEFAULT_VHOST",
];

/// RabbitMQ's default user name and password.
pub(crate) const GUEST: &str = "guest";

/// The default user and virtual host from variables such as `WARREN_DEFAULT_USER`.
///
/// These aren't regular settings, because the password must not appear in `config show`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DefaultVariables {
    /// The built-in administrator.
    pub user: Option<DefaultCredentials>,
    /// A virtual host to create at startup if it is missing.
    pub vhost: Option<String>,
    /// The initial user of a new broker, unless a built-in administrator is configured.
    pub first_user: FirstUser,
}

/// The initial user of a broker that has never had one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum FirstUser {
    /// `guest` with password `guest` acts as the built-in administrator until another user is created.
    #[default]
    BuiltIn,
    /// No user, as in RabbitMQ when it loads definitions.
    Absent,
    /// RabbitMQ's default user.
    Stored(StoredUser),
}

/// RabbitMQ's default user, which is created once and is an ordinary user from then on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredUser {
    /// The name and the password.
    pub credentials: DefaultCredentials,
    /// Tags, such as `administrator`.
    pub tags: Vec<String>,
    /// The configure, write and read patterns for the default virtual host.
    pub permissions: [String; 3],
    /// A key or variable that configures this user, for error messages. `None` if only the virtual host is set.
    pub(crate) named_by: Option<String>,
}

/// The name and password of a default user.
#[derive(Clone)]
pub struct DefaultCredentials {
    /// The user's name.
    pub name: String,
    /// Zeroed on drop.
    password: Zeroizing<String>,
    /// The variable that is set, for error messages.
    variable: String,
}

impl fmt::Debug for DefaultCredentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("DefaultCredentials")
            .field("name", &self.name)
            .field("password", &format_args!("[redacted]"))
            .field("variable", &self.variable)
            .finish()
    }
}

impl PartialEq for DefaultCredentials {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.password == other.password
    }
}

impl Eq for DefaultCredentials {}

impl DefaultCredentials {
    /// Creates credentials. Error messages name `variable` as their source.
    pub fn new(name: &str, password: &str, variable: &str) -> Self {
        Self {
            name: name.to_owned(),
            password: Zeroizing::new(password.to_owned()),
            variable: variable.to_owned(),
        }
    }

    /// Returns the user's password.
    pub fn password(&self) -> &[u8] {
        self.password.as_bytes()
    }
}

/// A variable that is set.
struct Variable {
    name: String,
    value: String,
}

impl DefaultVariables {
    /// Returns whether `name` is one of the default user or virtual host variables.
    pub(crate) fn contain(name: &str) -> bool {
        DEFAULT_VARIABLES.contains(&name)
    }

    /// Reads Warren's own variables.
    pub(crate) fn read(
        variables: &[(OsString, OsString)],
        defaults: Defaults,
        invalid: &mut InvalidSettings,
    ) -> Self {
        let name = find(variables, "USER", invalid);
        let password = find(variables, "PASS", invalid);
        let vhost = find(variables, "VHOST", invalid);
        let user = match (name, password) {
            (None, None) => None,
            (Some(name), None) if defaults == Defaults::Host || name.value != GUEST => {
                let text = format!(
                    "needs a password in {}",
                    name.name.replace("_USER", "_PASS")
                );
                invalid.add_at(Origin::Variable(name.name.clone()), name.name, text);
                None
            }
            (name, password) => {
                let set = name.as_ref().or(password.as_ref());
                let variable = set.map_or_else(String::new, |set| set.name.clone());
                let value =
                    |set: Option<Variable>| set.map_or_else(|| GUEST.to_owned(), |set| set.value);
                let name = value(name);
                let password = value(password);
                Some(DefaultCredentials::new(&name, &password, &variable))
            }
        };
        Self {
            user,
            vhost: vhost.map(|vhost| vhost.value),
            first_user: FirstUser::BuiltIn,
        }
    }

    /// Reports a conflict if both `[default_user]` and the variables define a user.
    pub(crate) fn check(&self, has_default_user: bool, invalid: &mut InvalidSettings) {
        let variable = match (&self.user, &self.first_user) {
            (Some(user), _) => Some(&user.variable),
            (None, FirstUser::Stored(user)) => user.named_by.as_ref(),
            (None, _) => None,
        };
        if has_default_user && let Some(variable) = variable {
            let text = format!(
                "conflicts with the variable {variable}; remove the section or the variable"
            );
            invalid.add("default_user", text);
        }
    }
}

/// Looks up the variable with this suffix. An empty value is an error, so that a script that lost its password doesn't
/// get a broker with a well-known one.
fn find(
    variables: &[(OsString, OsString)],
    suffix: &str,
    invalid: &mut InvalidSettings,
) -> Option<Variable> {
    let name = format!("{WARREN_PREFIX}{suffix}");
    let (_, value) = variables.iter().find(|(other, _)| *other == *name)?;
    match value.to_str() {
        // Treat this as unset, because Compose files use `WARREN_DEFAULT_VHOST=${VHOST:-}`.
        Some("") if suffix == "VHOST" => None,
        Some(value) if !value.is_empty() => Some(Variable {
            name,
            value: value.to_owned(),
        }),
        value => {
            let text = match value {
                Some(_) => "must not be empty; set a value or remove the variable",
                None => "must be UTF-8",
            };
            invalid.add_at(Origin::Variable(name.clone()), name, text);
            None
        }
    }
}
