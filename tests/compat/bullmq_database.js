'use strict';
/* Tests BullMQ in database 3, configured as for a standalone Redis. */

process.env.KEYWAY_DATABASE = '3';
require('./bullmq');
