#!/usr/bin/env bash
# A rollback that a hook rejects stays pending, and blocks every later upgrade.
#
# Versions: Helm 4.2.0 and Kubernetes 1.34.
# Expected: A failed pre-rollback hook marks the new revision as failed, as a failed pre-upgrade hook does.
# Observed: The revision remains "pending-rollback". `helm upgrade` then fails with "another operation
#           (install/upgrade/rollback) is in progress", until the revision's Secret is deleted.
# Impact:   A chart that rejects unsafe rollbacks must also tell the operator how to discard the revision.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/tools" -c conda-forge kubernetes-helm=4.2.0 kubernetes-server=1.34 etcd >/dev/null
export PATH=$dir/tools/bin:$PATH HOME=$dir KUBECONFIG=$dir/none

port=$((10000 + RANDOM % 20000))
etcd --listen-client-urls unix://etcd:1 --advertise-client-urls unix://etcd:1 --listen-peer-urls unix://etcd:2 2>etcd.log &
openssl genrsa -out key.pem 2048 2>/dev/null
echo example-token,admin,admin,system:masters >tokens
kube-apiserver --etcd-servers unix://etcd:1 --bind-address 127.0.0.1 --secure-port $port --cert-dir . --token-auth-file tokens \
    --advertise-address 192.0.2.1 --endpoint-reconciler-type none --service-account-issuer example \
    --service-account-key-file key.pem --service-account-signing-key-file key.pem 2>api.log &
export HELM_KUBEAPISERVER=https://127.0.0.1:$port HELM_KUBETOKEN=example-token HELM_KUBEINSECURE_SKIP_TLS_VERIFY=true

# No controller runs the hook's Job, so it times out.
mkdir -p chart/templates
printf 'apiVersion: v2\nname: chart\nversion: 1.0.0\n' >chart/Chart.yaml
cat >chart/templates/objects.yaml <<'YAML'
apiVersion: v1
kind: ConfigMap
metadata: {name: example}
---
apiVersion: batch/v1
kind: Job
metadata: {name: hook, annotations: {helm.sh/hook: "pre-rollback{{ .Values.event }}"}}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: hook, image: example}]}}}
YAML
until helm install example chart >/dev/null 2>&1; do [ $SECONDS -lt 600 ] && sleep 1 || exit 1; done

last_status() { helm history example --max 1 --output yaml | sed -n 's/^ *status: //p'; }
helm upgrade example chart --set event='\,pre-upgrade' --timeout 2s >/dev/null 2>&1 || true
upgrade=$(last_status)
helm upgrade example chart >/dev/null
helm rollback example 1 --timeout 2s >/dev/null 2>&1 || true
rollback=$(last_status)
next=$(helm upgrade example chart 2>&1) || true
printf 'After a rejected upgrade: %s\nAfter a rejected rollback: %s\nThe next upgrade: %s\n' "$upgrade" "$rollback" "$next"
[ "$upgrade $rollback" = "failed pending-rollback" ] && [[ $next == *"another operation"* ]]
