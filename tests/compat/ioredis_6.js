'use strict';
/* Runs the ioredis 5 tests on ioredis 6 with its default protocol. */
process.env.KEYWAY_IOREDIS = 'ioredis';
require('./ioredis');
require('./ioredis_edges');
