# A minimal image with Sluice for qemuarm64: kas build yocto/kas.yml
# Add a layer that provides Rust 1.100 first (meta-sluice/README.md).
header:
  version: 14

machine: qemuarm64
distro: nodistro
target: core-image-minimal

repos:
  sluice:
    layers:
      yocto/meta-sluice:
  bitbake:
    url: https://git.openembedded.org/bitbake
    branch: "2.18"
    layers:
      .: disabled
  openembedded-core:
    url: https://git.openembedded.org/openembedded-core
    branch: wrynose
    layers:
      meta:

local_conf_header:
  sluice: |
    INIT_MANAGER = "systemd"
    IMAGE_INSTALL:append = " sluice"
