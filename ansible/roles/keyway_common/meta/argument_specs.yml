argument_specs:
  main:
    short_description: Define the shared variables, and check the operating system and credentials
    options:
      keyway_ip:
        type: str
        description: Address that the other hosts use to connect to this host.
      keyway_packages:
        type: str
        description: Directory on the control node that contains the .deb files. If empty, packages come from apt.
      keyway_archive:
        type: str
        description: Path of the portable archive on the control node. If set, it is installed instead of the packages.
      keyway_meta_secret:
        type: str
        no_log: true
        description: Shared secret of the metadata service. At least 8 characters.
        required: true
      keyway_cluster_password:
        type: str
        no_log: true
        description: Password of keyway_cluster_username on the Redis nodes.
        required: true
      keyway_requirepass:
        type: str
        no_log: true
        description: Password that clients use to authenticate to a proxy.
      keyway_redis_server:
        type: str
        choices: [redis, valkey]
        description: The server that the shards run.
      keyway_cluster_username:
        type: str
        description: ACL user that Keyway uses on the Redis nodes.
      keyway_redis_port:
        type: int
        description: Client port of the Redis nodes. The cluster bus uses this port plus 10000.
      keyway_meta_port:
        type: int
        description: Client port of the metadata nodes. Raft uses this port plus 10000.
      keyway_proxy_port:
        type: int
        description: Port that applications connect to.
      keyway_requirepass_also:
        type: str
        no_log: true
        description: Second client password that the proxies accept during a rotation.
      keyway_proxy_user:
        type: str
        description: Proxy user for the playbooks. If empty, they use the default user.
      keyway_proxy_password:
        type: str
        no_log: true
        description: Password of keyway_proxy_user.
      keyway_address:
        type: str
        description: Virtual IP for the proxies. Unset by default.
      keyway_tls:
        type: str
        description: Directory on the control node with ca.crt, and NAME.crt and NAME.key for each host. Setting it enables TLS.
      keyway_tls_folder:
        type: str
        description: Directory on each host where the TLS files are installed.
      keyway_credentials_dir:
        type: str
        description: Directory on each host for the passwords that the playbooks use.
      keyway_restart_timeout:
        type: int
        description: Seconds that a restarted service may take to be ready, not counting the loading of data.
      keyway_prometheus_host:
        type: str
        description: Proxy or metadata host on which to install Prometheus.
      keyway_prometheus_password:
        type: str
        no_log: true
        description: Password with which Prometheus reads the metrics.
      keyway_status_password:
        type: str
        no_log: true
        description: Password of the read-only login for the status pages.
      keyway_metrics_client_certificates:
        type: bool
        description: Whether the status pages, metrics and health checks require a client certificate.
