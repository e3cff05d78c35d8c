use super::*;

#[test]
fn each_host_keeps_its_port_and_all_other_options() {
    let rest = "user=u password=p dbname=d options=o application_name=a sslmode=require sslnegotiation=direct \
                connect_timeout=1 tcp_user_timeout=2 keepalives=0 keepalives_idle=3 keepalives_interval=4 \
                keepalives_retries=5 channel_binding=require load_balance_hosts=random";
    let config = |hosts: &str| format!("{hosts} {rest}").parse::<Config>().unwrap();
    for (all, each) in [
        ("host=a,b port=1,2", &["host=a port=1", "host=b port=2"][..]),
        ("host=a,/b port=1", &["host=a port=1", "host=/b port=1"]),
        ("hostaddr=::1,::2", &["hostaddr=::1", "hostaddr=::2"]),
        ("host=a,b port=1,2,3", &["host=a,b port=1,2,3"]),
        ("", &[""]),
    ] {
        let each: Vec<_> = each.iter().map(|host| config(host)).collect();
        assert_eq!(by_host(&config(all)), each, "{all}");
    }
}
