<?php
/* Sends and receives messages through Symfony Messenger's Redis transport. Usage: php messenger_jobs.php URL */

use Symfony\Component\Messenger\Bridge\Redis\Transport\{Connection, RedisTransport};
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Stamp\DelayStamp;

error_reporting(E_ALL & ~E_DEPRECATED);
require_once 'Symfony/Component/Messenger/Bridge/Redis/autoload.php';

const ALL = 55;

$connection = Connection::fromDsn($argv[1]);
$transport = new RedisTransport($connection);
for ($n = 0; $n < ALL; $n++) {
    $transport->send(new Envelope((object) ['n' => $n], $n % 11 ? [] : [new DelayStamp(50)]));
}
$seen = [];
while (count($seen) < ALL) {
    foreach ($transport->get() as $envelope) {
        $seen[] = $envelope->getMessage()->n;
        count($seen) % 10 ? $transport->ack($envelope) : $transport->reject($envelope);
    }
}
printf("%d different ones, then %s\n", count(array_unique($seen)), $transport->get() ? 'more' : 'none');
$connection->cleanup();
