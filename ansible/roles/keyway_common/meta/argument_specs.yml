argument_specs:
  main:
    short_description: "What all roles share: the system is looked at, the secrets are there"
    options:
      keyway_ip:
        type: str
        description: Address by which the machines reach each other
      keyway_packages:
        type: str
        description: Folder on the controller with the .deb packages; empty when apt has them
      keyway_secret:
        type: str
        description: Secret of the metadata service, 8 characters or more
        required: true
      keyway_redis_password:
        type: str
        description: Password of keyway_redis_user at the Redis nodes
        required: true
      keyway_requirepass:
        type: str
        description: Password that clients give to a proxy
      keyway_redis_user:
        type: str
        description: User that Keyway is at the Redis nodes
      keyway_redis_port:
        type: int
        description: Port of the Redis nodes
      keyway_meta_port:
        type: int
        description: Port of the metadata nodes; 10000 above it they talk to each other
      keyway_proxy_port:
        type: int
        description: Port of the proxies, for applications
      keyway_requirepass_also:
        type: str
        description: A second password for clients, while they change from one to the other
      keyway_proxy_user:
        type: str
        description: User as which the playbooks log in at a proxy; empty is the default one
      keyway_proxy_password:
        type: str
        description: Password of keyway_proxy_user
      keyway_address:
        type: str
        description: Virtual address of the proxies; empty is none
      keyway_tls:
        type: str
        description: Folder on the controller with ca.crt, and NAME.crt and NAME.key of each machine; empty is no TLS
      keyway_tls_folder:
        type: str
        description: Where the machines keep these files
