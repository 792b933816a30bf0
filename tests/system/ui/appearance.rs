//! Accessibility by the rules of axe, and the width of each view.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_testkit::Screen;

use super::{DESKTOP, UiSession};

const DARK_PHONE: Screen = Screen {
    width: 360,
    height: 740,
    is_dark: true,
};

/// Returns the elements that are wider than the window.
const WIDE: &str = "const found = [...document.querySelectorAll('#page > * *, dialog *')]
    .filter((element) => !element.closest('nav, svg, .plot, .preview, .drawing') && element.getBoundingClientRect().right > innerWidth + 1);
    return found.map((element) => element.outerHTML.slice(0, 200));";

impl UiSession {
    /// Checks the view or dialog in front on a dark phone and on a light desktop.
    pub(super) fn check_appearance(&self) -> Result<()> {
        for screen in [DARK_PHONE, DESKTOP] {
            self.browser.show_on(screen)?;
            let wide = self.browser.run(WIDE)?;
            ensure!(wide == json!([]), "{screen:?}: {wide}");
            let violations = self.browser.accessibility_violations()?;
            ensure!(violations == json!([]), "{screen:?}: {violations}");
        }
        Ok(())
    }
}

#[test]
fn all_views_are_accessible_and_fit_on_a_phone() -> Result<()> {
    let mut ui = UiSession::start()?;
    let long = "AVeryLongNameWithoutABreak".repeat(8);
    ui.reject_orders()?;
    ui.client.consume("orders", false, 1)?;
    ui.add_objects("shop", &long)?;
    ui.add_shovel("copies", &long, "orders.archive")?;
    for (view, dialog) in [
        ("", None),
        ("queues", Some("Add a queue")),
        (&format!("queues/shop/{long}"), Some("Publish")),
        ("dead-letters", None),
        ("exchanges", None),
        (&format!("exchanges/shop/{long}"), Some("Bind a queue")),
        ("shovels", None),
        ("vhosts", None),
        ("vhosts/shop", None),
        ("users", Some("Add a user")),
        ("users/guest", None),
        ("policies", Some("Edit")),
        ("definitions", None),
        ("nodes", None),
    ] {
        ui.go(&format!("#/{view}"))?;
        ui.check_appearance().with_context(|| view.to_owned())?;
        if let Some(button) = dialog {
            ui.browser.click(button)?;
            ui.check_appearance().context(button)?;
            ui.browser.click("Cancel")?;
        }
    }
    for list in ["#/connections", "#/channels"] {
        ui.go(list)?;
        ui.check_appearance().context(list)?;
        ui.browser.click_at("//tbody//a")?;
        ui.browser.wait_for("Settings")?;
        ui.check_appearance().context(list)?;
    }
    ui.go("#/queues/%2F/orders.dead")?;
    ui.open_first_message()?;
    ui.browser.wait_for("Queued messages")?;
    ui.check_appearance()?;
    ui.check_console()
}
