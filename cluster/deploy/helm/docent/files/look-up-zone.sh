# Writes the zone of the machine $MACHINE into a settings file. An init container of each node runs it with `sh -eu`.
cd /etc/docent
machine=$(curl --silent --show-error --fail --max-time 30 --noproxy '*' --cacert kubernetes-api/ca.crt \
  --header "Authorization: Bearer $(cat kubernetes-api/token)" \
  "https://kubernetes.default.svc/api/v1/nodes/$MACHINE?pretty=true")
zone=$(printf '%s\n' "$machine" | sed -n 's|^ *"topology.kubernetes.io/zone": "\([^"]*\)".*|\1|p' | head -n 1)
if [ -z "$zone" ]; then
  echo "machine $MACHINE has no label topology.kubernetes.io/zone; label it, or change node.zoneSource" >&2
  exit 1
fi
echo "zone = \"$zone\"" > zone/node.toml
