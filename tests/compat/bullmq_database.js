'use strict';
/* BullMQ in database 3, as anybody sets it up in front of one Redis. */

process.env.KEYWAY_DATABASE = '3';
require('./bullmq');
