'use strict';
/* node-redis 6 with its default protocol. See node_redis_versions.js for the timeout. */
require('./node_redis_suite')(require('redis'), { commandOptions: { timeout: 0 } });
