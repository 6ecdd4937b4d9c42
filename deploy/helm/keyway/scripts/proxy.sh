#!/bin/sh
#
# Runs the proxy.
# shellcheck source=deploy/helm/keyway/scripts/common.sh
. /etc/keyway/common.sh

in_background on_new_certificate kill -HUP $$
exec keyway-proxy /etc/keyway/proxy.conf
