//! Shovels in the topology, its log and its snapshots.

use alloc::format;

use super::*;
use crate::limits::{SHOVEL_BYTES, SHOVELS};

fn put(name: &str, definition: &str) -> Administration {
    Administration::PutShovel {
        name: name.to_string(),
        definition: SecretJson(Arc::from(definition)),
    }
}

fn delete(name: &str, definition: Option<&str>) -> Administration {
    Administration::DeleteShovel {
        name: name.to_string(),
        definition: definition.map(|definition| SecretJson(Arc::from(definition))),
    }
}

fn names(topology: &Topology, vhost: &str) -> Vec<String> {
    let vhost = topology.vhost(vhost).expect("the virtual host exists");
    vhost
        .shovels()
        .map(|shovel| shovel.name.to_string())
        .collect()
}

#[test]
fn shovels_survive_a_restart_and_end_with_their_virtual_host() {
    let mut fixture = Fixture::new();
    let empty = fixture.topology.snapshot();
    fixture.put_vhost("v");
    fixture.administer("v", put("two", "{}"));
    fixture.administer("/", put("one", "{}"));
    let mut restarted = Fixture::new();
    let snapshot = fixture.topology.snapshot();
    restarted.topology.replay(&snapshot).expect("it is valid");
    assert_eq!(names(&restarted.topology, "v"), ["two"]);
    assert_eq!(restarted.topology.snapshot(), snapshot);
    fixture.administer("v", Administration::DeleteVhost { if_empty: false });
    fixture.administer("/", delete("one", None));
    assert_eq!(fixture.topology.snapshot(), empty);
}

#[test]
fn migration_survives_a_restart_until_it_ends() {
    let mut fixture = Fixture::new();
    let empty = fixture.topology.snapshot();
    for stage in MigrationStage::ALL {
        let record = Arc::new(MigrationRecord {
            state: SecretJson(Arc::from("{}")),
            vhosts: ["/", "shop"].map(Arc::from).into(),
            stage,
        });
        fixture.administer("/", Administration::SetMigration(Some(Arc::clone(&record))));
        let mut restarted = Fixture::new();
        let snapshot = fixture.topology.snapshot();
        restarted.topology.replay(&snapshot).expect("it is valid");
        assert_eq!(restarted.topology.migration(), Some(&*record));
    }
    fixture.administer("/", Administration::SetMigration(None));
    assert_eq!(fixture.topology.snapshot(), empty);
}

#[test]
fn finished_shovel_does_not_delete_its_successor() {
    let mut fixture = Fixture::new();
    fixture.administer("/", put("s", "[1]"));
    fixture.administer("/", put("s", "[2]"));
    fixture.administer("/", delete("s", Some("[1]")));
    assert_eq!(names(&fixture.topology, "/"), ["s"]);
    fixture.administer("/", delete("s", Some("[2]")));
    assert!(names(&fixture.topology, "/").is_empty());
}

#[test]
fn shovels_are_limited_in_number_and_size() {
    let mut fixture = Fixture::new();
    let refused = |fixture: &Fixture, asked| {
        let prepared = fixture.prepare_in(&node(), "/", Action::Administer(asked));
        format!("{:?}", prepared.expect_err("it is too much"))
    };
    let long = "x".repeat(SHOVEL_BYTES + 1);
    assert!(refused(&fixture, put("s", &long)).contains("bytes, more than"));
    for number in 0..SHOVELS {
        fixture.administer("/", put(&format!("{number}"), "{}"));
    }
    assert!(refused(&fixture, put("s", "{}")).contains("shovel limit of 1000 is reached"));
    fixture.administer("/", put("0", "[]"));
}

#[test]
fn policymaker_leaves_shovels_for_others() {
    let mut fixture = Fixture::new();
    let maker = fixture.put_user("maker", &["policymaker"]);
    fixture.permit("maker", ".*", ".*", ".*");
    let created = (0..SHOVELS).take_while(|number| {
        let asked = Action::Administer(put(&format!("{number}"), "{}"));
        let prepared = fixture.prepare_in(&maker, "/", asked);
        let changes = prepared.iter().flat_map(|prepared| &prepared.changes);
        changes.for_each(|change| fixture.topology.apply(change));
        prepared.is_ok()
    });
    assert_eq!(created.count(), 50);
    fixture.administer("/", put("of an administrator", "{}"));
}

#[test]
fn shovels_end_with_their_user() {
    let mut fixture = Fixture::new();
    let maker = fixture.put_user("maker", &["policymaker"]);
    fixture.permit("maker", ".*", ".*", ".*");
    let prepared = fixture.prepare_in(&maker, "/", Action::Administer(put("own", "{}")));
    for change in &prepared.expect("it is permitted").changes {
        fixture.topology.apply(change);
    }
    fixture.administer("/", put("of an administrator", "{}"));
    let name = "maker".to_string();
    fixture.administer("/", Administration::DeleteUser { name });
    assert_eq!(names(&fixture.topology, "/"), ["of an administrator"]);
}

#[test]
fn only_policymakers_may_change_shovels() {
    let mut fixture = Fixture::new();
    let users = [
        ("maker", "policymaker", true),
        ("monitor", "monitoring", false),
    ];
    for (name, tag, may_change) in users {
        let user = fixture.put_user(name, &[tag]);
        fixture.permit(name, ".*", ".*", ".*");
        let prepared = fixture.prepare_in(&user, "/", Action::Administer(put("s", "{}")));
        assert_eq!(prepared.is_ok(), may_change, "{name}");
    }
    let shovel_user = |creator: &Identity| {
        let prepared = fixture.prepare_in(creator, "/", Action::Administer(put("s", "{}")));
        match &prepared.expect("it is permitted").changes[..] {
            [Change::Administration(AdministrationChange::PutShovel(shovel))] => {
                shovel.user.as_deref().map(str::to_string)
            }
            other => panic!("{other:?}"),
        }
    };
    // An administrator's shovel has all permissions, and another one those of its creator.
    assert_eq!(shovel_user(&node()), None);
    let maker = Identity::User(Arc::from("maker"));
    assert_eq!(shovel_user(&maker), Some("maker".to_string()));
}

#[test]
fn passwords_in_a_definition_are_not_shown_by_debug() {
    let shown = format!("{:?}", put("s", "amqp://user:canary@host"));
    assert!(shown.contains("redacted") && !shown.contains("canary"));
}
