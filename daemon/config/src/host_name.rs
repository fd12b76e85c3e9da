//! Host names that many machines share, and the settings that need a unique one.

use crate::Config;

/// The names that system images and installers give every machine.
const STOCK_NAMES: &str = "(none) alarm alarmpi alpine archlinux armbian bananapi beaglebone \
    buildroot debian dietpi fedora homeassistant iot2050-debian jetson linaro-alip linux localhost \
    nanopi nixos odroid openwrt orangepi orangepizero raspberry raspberrypi revpi rockpi \
    tegra-ubuntu ubuntu ubuntu-server";

/// Boards whose images name the host after the model.
const BOARDS: &str = "bananapi nanopi odroid orangepi raspberrypi rock rockpi rockpro";

/// Whether the text is the model of a board, such as `c4`, `-r4s`, `0-2w` or `zero3`.
fn is_model(text: &str) -> bool {
    let text = text
        .trim_start_matches('-')
        .replace("zero", "z")
        .replace("plus", "p");
    let has_digit = text.contains(|sign: char| sign.is_ascii_digit());
    text.len() <= 4 && has_digit && text.contains(char::is_alphabetic)
}

/// Yocto and Armbian append the model, as in `raspberrypi4-64` and `orangepi5`.
fn is_stock(host_name: &str) -> bool {
    let host_name = host_name.to_ascii_lowercase();
    let (name, domain) = host_name.split_once('.').unwrap_or((&host_name, ""));
    let name = name.trim_end_matches("-64");
    let is_board = BOARDS
        .split(' ')
        .any(|board| name.strip_prefix(board).is_some_and(is_model));
    let name = name
        .strip_suffix(|sign: char| sign.is_ascii_digit())
        .unwrap_or(name);
    let is_local = ["", "local", "localdomain", "lan", "home"].contains(&domain);
    is_local && (is_board || STOCK_NAMES.split(' ').any(|stock| stock == name))
}

/// A warning for each mirror and bridge that identifies itself by a stock host name.
pub fn warnings(config: &Config, host_name: &str) -> Vec<String> {
    let mut lines = Vec::new();
    if !is_stock(host_name) {
        return lines;
    }
    for mirror in config.mirrors.iter().filter(|mirror| mirror.site.is_none()) {
        let remedy = match config.mirror_to.is_some() && mirror.name == crate::new_mirror::NAME {
            true => "add --site NAME",
            false => "set its key `site`",
        };
        lines.push(format!(
            "mirror {} uses the stock host name {host_name} as the site's name, so the centre \
             mixes its readings with those of any other {host_name}; {remedy} (if that changes \
             the topics, stored records are sent again)",
            mirror.name
        ));
    }
    for bridge in config
        .mqtt_bridges
        .iter()
        .filter(|bridge| bridge.client_id.is_none())
    {
        lines.push(format!(
            "bridge {} has the stock host name {host_name} in its client id, so any other \
             {host_name} takes its session over; set its key `client.id`",
            bridge.name
        ));
    }
    lines
}
