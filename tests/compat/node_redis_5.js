'use strict';
/* node-redis 5 with its default protocol, RESP2. */
require('./node_redis_suite')(require('redis5'));
