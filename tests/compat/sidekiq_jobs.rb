# For sidekiq_database.py: enqueues several kinds of jobs, runs them with Sidekiq's processors, and prints the counts.

require 'sidekiq'
require 'sidekiq/api'
require 'sidekiq/launcher'

exit 3 unless Sidekiq::VERSION.start_with?('6.') # later versions have a different configuration API

RAN = Queue.new
Sidekiq.logger.level = Logger::ERROR
Sidekiq.redis(&:flushdb)

class Job
  include Sidekiq::Worker
  sidekiq_options retry: 1

  def perform(kind, number)
    @@failed ||= {}
    if kind == 'failing' && !@@failed[number]
      @@failed[number] = true
      raise 'the first time it fails'
    end
    RAN << kind
  end
end

100.times { |n| Job.set(queue: n.even? ? 'default' : 'low').perform_async('once', n) }
Sidekiq::Client.push_bulk('class' => Job, 'args' => 10.times.map { |n| ['bulk', n] })
3.times { |n| Job.perform_in(0.1, 'later', n) }
Job.perform_async('failing', 1)

options = Sidekiq.options.merge(queues: %w[default low], concurrency: 4, timeout: 5, tag: '', labels: [])
Sidekiq.options.merge!(options)
launcher = Sidekiq::Launcher.new(options)
launcher.run
counts = Hash.new(0)
deadline = Time.now + 40
114.times do
  while RAN.empty? && Time.now < deadline
    sleep 0.01
    Sidekiq::Scheduled::Enq.new.enqueue_jobs # Sidekiq's own poller does not start for ten seconds
    Sidekiq::RetrySet.new.retry_all
  end
  counts[RAN.pop(true)] += 1
end
30.times { launcher.send(:heartbeat) } # those of a few minutes, so that a sample of the operations includes some
launcher.stop
abort "left: #{Sidekiq::Stats.new.inspect}" unless Sidekiq::Stats.new.enqueued.zero?
puts "#{counts['once']} at once, #{counts['bulk']} in bulk, #{counts['later']} later, #{counts['failing']} after a failure"
