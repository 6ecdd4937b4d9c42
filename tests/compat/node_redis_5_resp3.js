'use strict';
/* node-redis 5 with RESP3, including the commands whose RESP3 replies it marks as unstable. */
require('./node_redis_suite')(require('redis5'), { RESP: 3, unstableResp3: true });
