# What both recipes share: the description, the user, the unit and the configuration.
# A recipe names the two files in SLUICE_UNIT_FILE and SLUICE_CONFIG_FILE.
SUMMARY = "Kafka-compatible event broker for edge gateways"
DESCRIPTION = "Sluice accepts Kafka and MQTT clients, acknowledges a record only when it is on \
               stable storage, and mirrors topics to a remote Kafka cluster."
SECTION = "net"
LICENSE = "Apache-2.0"

CVE_PRODUCT = "sluice"

inherit systemd useradd

SYSTEMD_SERVICE:${PN} = "sluice.service"

USERADD_PACKAGES = "${PN}"
USERADD_PARAM:${PN} = "--system --user-group --no-create-home --home-dir ${localstatedir}/lib/sluice --shell ${base_sbindir}/nologin sluice"

do_install:append() {
    install -D -m 0644 ${SLUICE_UNIT_FILE} ${D}${systemd_system_unitdir}/sluice.service
    sed -i -E 's|/usr(/local)?/bin/sluice|${bindir}/sluice|' ${D}${systemd_system_unitdir}/sluice.service

    install -d ${D}${sysconfdir}/sluice/conf.d
    install -m 0644 ${SLUICE_CONFIG_FILE} ${D}${sysconfdir}/sluice/sluice.toml
    install -m 0640 -g sluice /dev/null ${D}${sysconfdir}/sluice/mqtt.passwords
}

CONFFILES:${PN} += "${sysconfdir}/sluice/sluice.toml ${sysconfdir}/sluice/mqtt.passwords"

RRECOMMENDS:${PN} += "ca-certificates"
