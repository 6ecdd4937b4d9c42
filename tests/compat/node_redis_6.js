'use strict';
/* node-redis 6 with its default protocol. Its default 5 s command timeout is too short for a busy test host. */
require('./node_redis_suite')(require('redis'), { commandOptions: { timeout: 60000 } });
