"""Lists the keywords of keepalived.conf that `kubevip import` can safely leave out, each with the reason.

The names are those of keepalived.conf(5) and of the parsers of keepalived 2.3. Any other line that is not converted is
reported as lost.
"""

from __future__ import annotations


def _split(text: str) -> tuple[str, ...]:
    return tuple(text.split(", "))


_MAIL = "kubevip sends no mail; a hook can (observers.exec, observers.webhook)"
_ANNOUNCEMENTS = "kubevip announces three times and then every minute; see announcers.arp"
_ALWAYS_ON = "kubevip always works in this way"
#: With `vrrp_` in `global_defs`, and without it in an instance; keepalived ignores the other spelling.
_ANNOUNCEMENT_KEYWORDS = tuple(
    start + it
    for start in ("", "vrrp_")
    for it in _split(
        "garp_master_delay, garp_master_repeat, garp_master_refresh, garp_master_refresh_repeat, "
        "garp_lower_prio_delay, garp_lower_prio_repeat, garp_interval, gna_interval, garp_extra_if, vmac_garp_intvl, "
        "lower_prio_no_advert, higher_prio_send_advert"
    )
)

#: The first words of the lines outside `global_defs` that are left out, by the reason.
LEFT_OUT = {
    _MAIL: ("smtp_alert",),
    _ANNOUNCEMENTS: (*_ANNOUNCEMENT_KEYWORDS, "garp_group"),
    _ALWAYS_ON: _split(
        "track_src_ip, promote_secondaries, accept, check_unicast_src, unicast_ttl 255, vmac_xmit_base, alpha, "
        "inhibit_on_failure, sorry_server_inhibit, quorum 1, hysteresis 0"
    ),
    "it tunes keepalived's own work, or its log": _split(
        "skip_check_adv_addr, linkbeat_use_polling, linkbeat_interfaces, kernel_rx_buf_size, debug, ha_suspend, "
        "warmup, log_all_failures, snmp_name"
    ),
    "it has no effect here": _split("native_ipv6, nat_mask, ip_family, omega, quorum 0"),
}

#: The same for `global_defs`.
GLOBAL_LEFT_OUT = {
    _MAIL: _split(
        "notification_email, notification_email_from, smtp_server, smtp_helo_name, smtp_connect_timeout, smtp_alert, "
        "smtp_alert_vrrp, smtp_alert_checker, no_email_faults, no_checker_emails"
    ),
    _ANNOUNCEMENTS: (*_ANNOUNCEMENT_KEYWORDS, "vrrp_min_garp"),
    "kubevip always refuses a command that another user may write": ("enable_script_security",),
    _ALWAYS_ON: _split(
        "vrrp_check_unicast_src, dynamic_interfaces, lvs_flush, lvs_flush_on_stop, lvs_flush_onstop, "
        "vrrp_mcast_group4 224.0.0.18, vrrp_mcast_group6 ff02::12"
    ),
    "see `kubevip status`, and observers.metrics": _split(
        "enable_traps, enable_snmp_vrrp, enable_snmp_keepalived, enable_snmp_rfc, enable_snmp_rfcv2, "
        "enable_snmp_rfcv3, enable_snmp_checker, snmp_socket, enable_dbus, dbus_service_name"
    ),
    "a setting of keepalived's own processes": (
        *_split(
            "router_id, lvs_id, process_names, process_name, max_auto_priority, min_auto_priority_delay, "
            "vrrp_skip_check_adv_addr, linkbeat_use_polling, log_unknown_vrids, checker_log_all_failures, "
            "vrrp_rx_bufs_policy, vrrp_rx_bufs_multiplier, reload_check_config, include_check, random_seed"
        ),
        *(
            f"{process}_{it}"
            for process in ("vrrp", "checker", "bfd")
            for it in _split("process_name, priority, no_swap, rt_priority, cpu_affinity, rlimit_rttime, rlimit_rtime")
        ),
        *(
            f"{socket}_{it}"
            for socket in _split("vrrp_netlink_cmd, vrrp_netlink_monitor, lvs_netlink_cmd, lvs_netlink_monitor")
            for it in ("rcv_bufs", "rcv_bufs_force")
        ),
    ),
    "it has an effect only through other lines, which have their own comments": _split(
        "default_interface, vrrp_iptables, vrrp_ipsets, nftables, nftables_priority, nftables_counters, vmac_prefix, "
        "vmac_addr_prefix, vrrp_version, vrrp_strict, v3_checksum_as_v2, vrrp_startup_delay"
    ),
}
