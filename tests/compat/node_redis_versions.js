'use strict';
/* The test matrix for node-redis: each version in package.json with each protocol that it supports. */

/*
 * The default 5 s command timeout of version 6 is too short for a host that runs tests in parallel. A longer one is
 * expensive, because each command gets a timer that outlives it. It covers only the wait in the client's own queue.
 */
const commandOptions = { timeout: 0 };

module.exports = [
  { name: 'node-redis 4', redis: require('redis4'), old: true },
  { name: 'node-redis 5', redis: require('redis5'), options: { RESP: 2 } },
  { name: 'node-redis 5 RESP3', redis: require('redis5'), options: { RESP: 3, unstableResp3: true } },
  { name: 'node-redis 6', redis: require('redis'), options: { RESP: 2, commandOptions } },
  { name: 'node-redis 6 RESP3', redis: require('redis'), options: { RESP: 3, commandOptions } },
];
