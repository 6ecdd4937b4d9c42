# Builds the order simulator with one bug in a copy of a source file, and adds a test that requires a violation.
function(kw_order_mutation name file correct wrong)
  set(source ${PROJECT_SOURCE_DIR}/proxy/order/${file})
  set(copy ${CMAKE_CURRENT_BINARY_DIR}/order_mutations/${name}.c)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${source})
  file(READ ${source} text)
  # If the code has changed, the copy has no bug, and the test fails.
  string(REPLACE "${correct}" "${wrong}" text "${text}")
  file(WRITE ${copy}.new "${text}")
  configure_file(${copy}.new ${copy} COPYONLY)
  add_executable(order_sim_${name} ${copy} $<TARGET_OBJECTS:order_sim_objects>)
  target_link_libraries(order_sim_${name} PRIVATE kw_proxy_core PkgConfig::CMOCKA)
  kw_wrap(order_sim_${name} unit/proxy/order_sim/clients.c)
  add_test(NAME unit.order_sim.${name} COMMAND order_sim_${name} 1-20000)
  set_tests_properties(unit.order_sim.${name} PROPERTIES LABELS "unit;long" PASS_REGULAR_EXPRESSION "has a violation")
endfunction()

get_target_property(order_sim_sources test_order_sim SOURCES)
add_library(order_sim_objects OBJECT ${order_sim_sources})
target_link_libraries(order_sim_objects PRIVATE kw_proxy_core PkgConfig::CMOCKA)

# Bugs that Keyway has had, with the commits that fixed them.
kw_order_mutation(message_overtakes_write arrival.c "queue->writes > 0" "false") # 3ac413e5
kw_order_mutation(flush_overtakes_itself retry.c "req->parent == done->parent" "false") # 949796ce
kw_order_mutation(bundle_skips_transaction bundle.c "|| req->order.txn" "") # 714394a1
kw_order_mutation(client_gets_redirect redirect.c "is_migrating || redirect->kind == KW_REDIRECT_MOVED" "false") # cd2eab00
kw_order_mutation(database_has_no_tags locks.c "req->pipeline->order.writes > 0" "false") # ac7263b4

# Broken rules for the first three invariants.
kw_order_mutation(surviving_write_is_resent loss.c "!kw_mark_report_lacks(report, req->order.loss.mark)" "!report->is_known")
kw_order_mutation(unknown_write_is_resent loss.c "!kw_mark_report_lacks(report, req->order.loss.mark)"
                  "report->last_mark >= req->order.loss.mark")
kw_order_mutation(served_pop_blocks_again loss.c "if (!is_harmless) {" "if (!is_harmless && req->order.has_reply) {")
kw_order_mutation(lost_reply_is_confirmed loss.c "kw_mark_report_includes(report, req->order.loss.mark)" "report->is_known")
kw_order_mutation(observed_write_is_resent loss.c "if (req->order.was_observed)" "if (false)")
kw_order_mutation(resend_leaves_gap loss.c "if (req->order.failed_link_id) decision" "if (false) decision")
kw_order_mutation(new_link_overtakes arrival.c "queue->route_seq != routes->seq" "false")
kw_order_mutation(overtaken_write_is_resent retry.c "queue->has_retries" "false")

# Broken rules for the order across slots.
kw_order_mutation(push_takes_fast_path arrival.c "kw_order_push_may_wait(queue, req->order.write_kind)" "false")
kw_order_mutation(push_joins_bundle bundle.c "|| req->order.awaits_store" "")
kw_order_mutation(strict_bundle_skips_request bundle.c "first->plan.slot) is_at_head = false" "first->plan.slot) is_at_head = true")
kw_order_mutation(strict_transaction_overtakes txn.c "txn->follows_all = true" "txn->follows_all = false")
kw_order_mutation(split_command_never_times_out deadline.c "kw_request_root(req) != kw_request_root(req->pipeline->order.head)" "true")
kw_order_mutation(strict_request_times_out deadline.c "&& !req->order.is_clock_stopped" "")
kw_order_mutation(restart_sees_later_write split_read.c "(later, &slots)) return true" "(later, &slots)) return false")

# Broken rules of the gate.
kw_order_mutation(steps_are_overtaken gate.c "req->plan.flags & KW_REQF_STEPS" "false")
kw_order_mutation(strict_local_command_overtakes gate.c "if (is_strict_barrier(pipeline, cmd)) return true;"
                  "(void)is_strict_barrier(pipeline, cmd);")
kw_order_mutation(admin_link_overtakes gate.c "!kw_client_user_allows(cmd)" "false")

# A read that lost its link before it was confirmed could see a later write if it ran again.
kw_order_mutation(kept_read_runs_again loss.c "if (link_id) return KW_VERDICT_RESEND;" "")
kw_order_mutation(rerun_sees_later_write loss.c "!req->order.follows_rerun &&" "")

# Broken rules for timed reads and queued batches.
kw_order_mutation(changed_read_counts timed_read.c "!req->attempt.is_current || req->order.is_stale" "req->order.is_stale")
kw_order_mutation(later_reads_stay_current timed_read.c "make_stale(req->order.next, true);" "")
kw_order_mutation(part_completes_alone timed_read.c "kw_request_root(req)->group->unanswered > 0" "false")
kw_order_mutation(batch_overtakes_request pass.c "earlier->has_ordered = earlier->has_unbatched = true" "earlier->has_ordered = true")
kw_order_mutation(request_overtakes_batch pass.c "earlier->has_request = earlier->has_ordered = true" "earlier->has_request = true")
kw_order_mutation(batch_overtakes_relaxed_read pass.c "if (has_unbatched_request(tables, req->plan.slot)) return true;" "")
kw_order_mutation(rejected_request_joins_early pass.c "!is_part && req->order.hold == KW_HOLD_LATER_INFLIGHT" "false")
