# Generated from the configuration models by `python -m tools.chart_checks`. Read by templates/_checks.tpl.
sections:
  image:
    registry: ''
    repository: etcd-dr
    tag: ''
    digest: ''
    pullPolicy: IfNotPresent
  imagePullSecrets: []
  commonLabels: {}
  config: {}
  etcdCertificates:
    secretName: ''
    hostPath: ''
  storeCredentials:
    secretName: ''
    stores: {}
  storeCredentials.stores: {}
  signing:
    create: false
    secretName: ''
    nodes: []
  signing.nodes: []
  talos:
    serviceAccount: false
    roles:
    - os:etcd:backup
  talos.roles: []
  env: []
  envFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  scratch:
    sizeLimit: 8Gi
    medium: ''
  crds:
    enabled: true
  rbac:
    create: true
    aggregate: true
  statefulSets:
    secrets: []
    configMaps: []
    readVolumes: false
  statefulSets.secrets: []
  statefulSets.configMaps: []
  recovery:
    enabled: false
    bind: false
    approvers: []
    identitySecretName: ''
    volume:
      size: 20Gi
      storageClassName: ''
      accessMode: ReadWriteOnce
      existingClaim: ''
  recovery.approvers: []
  recovery.volume:
    size: 20Gi
    storageClassName: ''
    accessMode: ReadWriteOnce
    existingClaim: ''
  serviceAccount:
    create: true
    name: ''
    annotations: {}
  serviceAccount.annotations: {}
  strategy: {}
  podDisruptionBudget:
    enabled: true
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  podSecurityContext: {}
  securityContext: {}
  service:
    port: 9379
    ipFamilyPolicy: ''
    annotations: {}
  service.annotations: {}
  page:
    port: 9380
    secretName: ''
    ingress:
      enabled: false
      className: ''
      host: ''
      annotations: {}
      tlsSecretName: ''
  page.ingress:
    enabled: false
    className: ''
    host: ''
    annotations: {}
    tlsSecretName: ''
  page.ingress.annotations: {}
  networkPolicy:
    enabled: true
    metricsFrom: []
    pageFrom: []
    egress: []
  networkPolicy.metricsFrom: []
  networkPolicy.pageFrom: []
  networkPolicy.egress: []
  metrics:
    serviceMonitor:
      enabled: false
      namespace: ''
      interval: 30s
      scrapeTimeout: 10s
      labels: {}
      relabelings: []
      metricRelabelings: []
      honorLabels: true
    podMonitor:
      enabled: false
      namespace: ''
      interval: 30s
      scrapeTimeout: 10s
      labels: {}
      relabelings: []
      metricRelabelings: []
      honorLabels: true
    prometheusRule:
      enabled: false
      namespace: ''
      labels: {}
      additionalRuleLabels: {}
      disabled: {}
      runbookUrl: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks
      staleIntervals: 1.5
      firstSnapshotMinutes: 30
      minRestorePoints: 2
      sizeAnomalyShare: 0.5
      sizeAnomalyMinKeys: 1000
      storeWarningMinutes: 15
      storeCriticalMinutes: 120
      revisionLag: 10000
      databaseFullShare: 0.8
      certificateWarningDays: 30
      certificateCriticalDays: 7
      drillDays: 8
      recoveryFailedMinutes: 5
      recoveryStuckMinutes: 30
      watchStaleMinutes: 10
  metrics.serviceMonitor:
    enabled: false
    namespace: ''
    interval: 30s
    scrapeTimeout: 10s
    labels: {}
    relabelings: []
    metricRelabelings: []
    honorLabels: true
  metrics.serviceMonitor.labels: {}
  metrics.serviceMonitor.relabelings: []
  metrics.serviceMonitor.metricRelabelings: []
  metrics.podMonitor:
    enabled: false
    namespace: ''
    interval: 30s
    scrapeTimeout: 10s
    labels: {}
    relabelings: []
    metricRelabelings: []
    honorLabels: true
  metrics.podMonitor.labels: {}
  metrics.podMonitor.relabelings: []
  metrics.podMonitor.metricRelabelings: []
  metrics.prometheusRule:
    enabled: false
    namespace: ''
    labels: {}
    additionalRuleLabels: {}
    disabled: {}
    runbookUrl: https://github.com/etcd-dr/etcd-dr/blob/main/docs/runbooks
    staleIntervals: 1.5
    firstSnapshotMinutes: 30
    minRestorePoints: 2
    sizeAnomalyShare: 0.5
    sizeAnomalyMinKeys: 1000
    storeWarningMinutes: 15
    storeCriticalMinutes: 120
    revisionLag: 10000
    databaseFullShare: 0.8
    certificateWarningDays: 30
    certificateCriticalDays: 7
    drillDays: 8
    recoveryFailedMinutes: 5
    recoveryStuckMinutes: 30
    watchStaleMinutes: 10
  metrics.prometheusRule.labels: {}
  metrics.prometheusRule.additionalRuleLabels: {}
  metrics.prometheusRule.disabled: {}
  grafana:
    dashboards:
      enabled: false
      namespace: ''
      labels:
        grafana_dashboard: '1'
      annotations: {}
  grafana.dashboards:
    enabled: false
    namespace: ''
    labels:
      grafana_dashboard: '1'
    annotations: {}
  grafana.dashboards.labels: {}
  grafana.dashboards.annotations: {}
other_names:
  args: config, which contains all operator settings
  containerSecurityContext: securityContext
  extraArgs: config, which contains all operator settings
  extraEnvFrom: envFrom
  extraEnvVars: env
  ingress: page.ingress
  installCRDs: crds.enabled
  persistence: extraVolumes and extraVolumeMounts
  replicaCount: replicas
  serviceAccountName: 'serviceAccount.name with serviceAccount.create: false'
  serviceMonitor: metrics.serviceMonitor
  updateStrategy: strategy
  volumeMounts: extraVolumeMounts
  volumes: extraVolumes
credential_assignments:
  s3:
    credentials_file: AWS_ACCESS_KEY_ID=... AWS_SECRET_ACCESS_KEY=...
    access_key_file: AWS_ACCESS_KEY_ID=...
    secret_key_file: AWS_SECRET_ACCESS_KEY=...
    session_token_file: AWS_SESSION_TOKEN=...
  azure:
    account_key_file: AZURE_STORAGE_KEY=...
    sas_token_file: AZURE_STORAGE_SAS_TOKEN='...'
    connection_string_file: AZURE_STORAGE_CONNECTION_STRING='...'
  gcs:
    credentials_file: GOOGLE_APPLICATION_CREDENTIALS=FILE
default_secret_keys:
  s3:
    access_key_file: access-key
    secret_key_file: secret-key
  azure:
    account_key_file: account-key
  gcs:
    credentials_file: service-account.json
kinds:
  bucket:
    pattern: ^(?:[A-Za-z0-9_-]*:)?[A-Za-z0-9._-]+$|^arn:[A-Za-z0-9_.:/-]+$
    mistake: is not a valid bucket name; specify only the name, and set any path as prefix at the same level as s3
  azure_container:
    pattern: ^\s*[a-z0-9][a-z0-9-]{1,61}[a-z0-9]\s*$
    mistake: is not a valid container name; use 3 to 63 lowercase letters, digits and hyphens, and set any path as prefix at the same level as azure
  azure_account:
    pattern: ^\s*[a-z0-9]{3,24}\s*$
    mistake: is not a valid storage account name; use 3 to 24 lowercase letters and digits
    is_secret: true
  gcs_bucket:
    pattern: ^\s*[A-Za-z0-9._-]+\s*$
    mistake: is not a valid bucket name; specify only the name, and set any path as prefix at the same level as gcs
  listen:
    pattern: ^[^/]*:[0-9]{1,5}$
    mistake: is not a valid listen address; use an address such as 127.0.0.1:9380
  cron:
    pattern: (?i)^\s*(?:@?(?:hourly|daily|midnight|weekly|monthly|yearly|annually)|(?:@?every\s+)?(?:[0-9.]+\s*(?:ms|s|sec|m|min|h|hour|d|day|w|week)\s*)+|(?:[?]|(?:(?:[*]|0*[1-5]?[0-9](?:-0*[1-5]?[0-9])?)(?:/0*[1-9][0-9]*)?)(?:,(?:(?:[*]|0*[1-5]?[0-9](?:-0*[1-5]?[0-9])?)(?:/0*[1-9][0-9]*)?))*)\s+(?:[?]|(?:(?:[*]|0*(?:1?[0-9]|2[0-3])(?:-0*(?:1?[0-9]|2[0-3]))?)(?:/0*[1-9][0-9]*)?)(?:,(?:(?:[*]|0*(?:1?[0-9]|2[0-3])(?:-0*(?:1?[0-9]|2[0-3]))?)(?:/0*[1-9][0-9]*)?))*)\s+(?:[?]|(?:(?:[*]|0*(?:[1-9]|[12][0-9]|3[01])(?:-0*(?:[1-9]|[12][0-9]|3[01]))?)(?:/0*[1-9][0-9]*)?|LW?(?:/0*[1-9][0-9]*)?)(?:,(?:(?:[*]|0*(?:[1-9]|[12][0-9]|3[01])(?:-0*(?:[1-9]|[12][0-9]|3[01]))?)(?:/0*[1-9][0-9]*)?|LW?(?:/0*[1-9][0-9]*)?))*)\s+(?:[?]|(?:(?:[*]|(?:0*(?:[1-9]|1[0-2])|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC)(?:-(?:0*(?:[1-9]|1[0-2])|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC))?)(?:/0*[1-9][0-9]*)?)(?:,(?:(?:[*]|(?:0*(?:[1-9]|1[0-2])|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC)(?:-(?:0*(?:[1-9]|1[0-2])|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC))?)(?:/0*[1-9][0-9]*)?))*)\s+(?:[?]|(?:(?:[*]|(?:0*[0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)(?:-(?:0*[0-7]|SUN|MON|TUE|WED|THU|FRI|SAT))?)(?:/0*[1-9][0-9]*)?|0*[0-7]L|(?:0*[0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)#0*[1-5])(?:,(?:(?:[*]|(?:0*[0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)(?:-(?:0*[0-7]|SUN|MON|TUE|WED|THU|FRI|SAT))?)(?:/0*[1-9][0-9]*)?|0*[0-7]L|(?:0*[0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)#0*[1-5]))*))\s*$
    mistake: is not a valid cron expression; use five fields in quotes (minute, hour, day of month, month, day of week), such as "0 */6 * * *", or one of @hourly, @daily, @midnight, @weekly, @monthly, @yearly, @annually
    but:
      ^\s*(?:CRON_)?TZ=: must not include a time zone; set time_zone at the same level as cron
      ^\s*[-0-9*,/?]+\s+(?:\S+\s+){4}\S+\s*$: has six fields, but seconds and years are not supported; use the five fields from minute to day of week
      ? (?i)^\s*\S+\s+\S+\s+(?:0*3[01](?:-0*3[01])?(?:/0*1)?(?:,0*3[01])*\s+(?:0*2|FEB)(?:,(?:0*2|FEB))*|0*31(?:-0*3[01])?(?:/0*1)?(?:,0*31)*\s+(?:0*(?:2|4|6|9|11)|FEB|APR|JUN|SEP|NOV)(?:,(?:0*(?:2|4|6|9|11)|FEB|APR|JUN|SEP|NOV))*)\s+[*?]\S*\s*$
      : never runs, because that day does not exist in the specified months; use a day up to 28, or L for the last day of the month
  time_zone:
    pattern: ^(?:localtime|posixrules|(?:posix/|right/)?(?:Africa/(?:Abidjan|Accra|Addis_Ababa|Algiers|Asmara|Asmera|Bamako|Bangui|Banjul|Bissau|Blantyre|Brazzaville|Bujumbura|Cairo|Casablanca|Ceuta|Conakry|Dakar|Dar_es_Salaam|Djibouti|Douala|El_Aaiun|Freetown|Gaborone|Harare|Johannesburg|Juba|Kampala|Khartoum|Kigali|Kinshasa|Lagos|Libreville|Lome|Luanda|Lubumbashi|Lusaka|Malabo|Maputo|Maseru|Mbabane|Mogadishu|Monrovia|Nairobi|Ndjamena|Niamey|Nouakchott|Ouagadougou|Porto\-Novo|Sao_Tome|Timbuktu|Tripoli|Tunis|Windhoek)|America/(?:Adak|Anchorage|Anguilla|Antigua|Araguaina)|America/Argentina/(?:Buenos_Aires|Catamarca|ComodRivadavia|Cordoba|Jujuy|La_Rioja|Mendoza|Rio_Gallegos|Salta|San_Juan|San_Luis|Tucuman|Ushuaia)|America/(?:Aruba|Asuncion|Atikokan|Atka|Bahia|Bahia_Banderas|Barbados|Belem|Belize|Blanc\-Sablon|Boa_Vista|Bogota|Boise|Buenos_Aires|Cambridge_Bay|Campo_Grande|Cancun|Caracas|Catamarca|Cayenne|Cayman|Chicago|Chihuahua|Ciudad_Juarez|Coral_Harbour|Cordoba|Costa_Rica|Coyhaique|Creston|Cuiaba|Curacao|Danmarkshavn|Dawson|Dawson_Creek|Denver|Detroit|Dominica|Edmonton|Eirunepe|El_Salvador|Ensenada|Fort_Nelson|Fort_Wayne|Fortaleza|Glace_Bay|Godthab|Goose_Bay|Grand_Turk|Grenada|Guadeloupe|Guatemala|Guayaquil|Guyana|Halifax|Havana|Hermosillo)|America/Indiana/(?:Indianapolis|Knox|Marengo|Petersburg|Tell_City|Vevay|Vincennes|Winamac)|America/(?:Indianapolis|Inuvik|Iqaluit|Jamaica|Jujuy|Juneau)|America/Kentucky/(?:Louisville|Monticello)|America/(?:Knox_IN|Kralendijk|La_Paz|Lima|Los_Angeles|Louisville|Lower_Princes|Maceio|Managua|Manaus|Marigot|Martinique|Matamoros|Mazatlan|Mendoza|Menominee|Merida|Metlakatla|Mexico_City|Miquelon|Moncton|Monterrey|Montevideo|Montreal|Montserrat|Nassau|New_York|Nipigon|Nome|Noronha)|America/North_Dakota/(?:Beulah|Center|New_Salem)|America/(?:Nuuk|Ojinaga|Panama|Pangnirtung|Paramaribo|Phoenix|Port\-au\-Prince|Port_of_Spain|Porto_Acre|Porto_Velho|Puerto_Rico|Punta_Arenas|Rainy_River|Rankin_Inlet|Recife|Regina|Resolute|Rio_Branco|Rosario|Santa_Isabel|Santarem|Santiago|Santo_Domingo|Sao_Paulo|Scoresbysund|Shiprock|Sitka|St_Barthelemy|St_Johns|St_Kitts|St_Lucia|St_Thomas|St_Vincent|Swift_Current|Tegucigalpa|Thule|Thunder_Bay|Tijuana|Toronto|Tortola|Vancouver|Virgin|Whitehorse|Winnipeg|Yakutat|Yellowknife)|Antarctica/(?:Casey|Davis|DumontDUrville|Macquarie|Mawson|McMurdo|Palmer|Rothera|South_Pole|Syowa|Troll|Vostok)|Arctic/(?:Longyearbyen)|Asia/(?:Aden|Almaty|Amman|Anadyr|Aqtau|Aqtobe|Ashgabat|Ashkhabad|Atyrau|Baghdad|Bahrain|Baku|Bangkok|Barnaul|Beirut|Bishkek|Brunei|Calcutta|Chita|Choibalsan|Chongqing|Chungking|Colombo|Dacca|Damascus|Dhaka|Dili|Dubai|Dushanbe|Famagusta|Gaza|Harbin|Hebron|Ho_Chi_Minh|Hong_Kong|Hovd|Irkutsk|Istanbul|Jakarta|Jayapura|Jerusalem|Kabul|Kamchatka|Karachi|Kashgar|Kathmandu|Katmandu|Khandyga|Kolkata|Krasnoyarsk|Kuala_Lumpur|Kuching|Kuwait|Macao|Macau|Magadan|Makassar|Manila|Muscat|Nicosia|Novokuznetsk|Novosibirsk|Omsk|Oral|Phnom_Penh|Pontianak|Pyongyang|Qatar|Qostanay|Qyzylorda|Rangoon|Riyadh|Saigon|Sakhalin|Samarkand|Seoul|Shanghai|Singapore|Srednekolymsk|Taipei|Tashkent|Tbilisi|Tehran|Tel_Aviv|Thimbu|Thimphu|Tokyo|Tomsk|Ujung_Pandang|Ulaanbaatar|Ulan_Bator|Urumqi|Ust\-Nera|Vientiane|Vladivostok|Yakutsk|Yangon|Yekaterinburg|Yerevan)|Atlantic/(?:Azores|Bermuda|Canary|Cape_Verde|Faeroe|Faroe|Jan_Mayen|Madeira|Reykjavik|South_Georgia|St_Helena|Stanley)|Australia/(?:ACT|Adelaide|Brisbane|Broken_Hill|Canberra|Currie|Darwin|Eucla|Hobart|LHI|Lindeman|Lord_Howe|Melbourne|NSW|North|Perth|Queensland|South|Sydney|Tasmania|Victoria|West|Yancowinna)|Brazil/(?:Acre|DeNoronha|East|West)|CET|CST6CDT|Canada/(?:Atlantic|Central|Eastern|Mountain|Newfoundland|Pacific|Saskatchewan|Yukon)|Chile/(?:Continental|EasterIsland)|Cuba|EET|EST|EST5EDT|Egypt|Eire|Etc/(?:GMT|GMT\+0|GMT\+1|GMT\+10|GMT\+11|GMT\+12|GMT\+2|GMT\+3|GMT\+4|GMT\+5|GMT\+6|GMT\+7|GMT\+8|GMT\+9|GMT\-0|GMT\-1|GMT\-10|GMT\-11|GMT\-12|GMT\-13|GMT\-14|GMT\-2|GMT\-3|GMT\-4|GMT\-5|GMT\-6|GMT\-7|GMT\-8|GMT\-9|GMT0|Greenwich|UCT|UTC|Universal|Zulu)|Europe/(?:Amsterdam|Andorra|Astrakhan|Athens|Belfast|Belgrade|Berlin|Bratislava|Brussels|Bucharest|Budapest|Busingen|Chisinau|Copenhagen|Dublin|Gibraltar|Guernsey|Helsinki|Isle_of_Man|Istanbul|Jersey|Kaliningrad|Kiev|Kirov|Kyiv|Lisbon|Ljubljana|London|Luxembourg|Madrid|Malta|Mariehamn|Minsk|Monaco|Moscow|Nicosia|Oslo|Paris|Podgorica|Prague|Riga|Rome|Samara|San_Marino|Sarajevo|Saratov|Simferopol|Skopje|Sofia|Stockholm|Tallinn|Tirane|Tiraspol|Ulyanovsk|Uzhgorod|Vaduz|Vatican|Vienna|Vilnius|Volgograd|Warsaw|Zagreb|Zaporozhye|Zurich)|Factory|GB|GB\-Eire|GMT|GMT\+0|GMT\-0|GMT0|Greenwich|HST|Hongkong|Iceland|Indian/(?:Antananarivo|Chagos|Christmas|Cocos|Comoro|Kerguelen|Mahe|Maldives|Mauritius|Mayotte|Reunion)|Iran|Israel|Jamaica|Japan|Kwajalein|Libya|MET|MST|MST7MDT|Mexico/(?:BajaNorte|BajaSur|General)|NZ|NZ\-CHAT|Navajo|PRC|PST8PDT|Pacific/(?:Apia|Auckland|Bougainville|Chatham|Chuuk|Easter|Efate|Enderbury|Fakaofo|Fiji|Funafuti|Galapagos|Gambier|Guadalcanal|Guam|Honolulu|Johnston|Kanton|Kiritimati|Kosrae|Kwajalein|Majuro|Marquesas|Midway|Nauru|Niue|Norfolk|Noumea|Pago_Pago|Palau|Pitcairn|Pohnpei|Ponape|Port_Moresby|Rarotonga|Saipan|Samoa|Tahiti|Tarawa|Tongatapu|Truk|Wake|Wallis|Yap)|Poland|Portugal|ROC|ROK|Singapore|Turkey|UCT|US/(?:Alaska|Aleutian|Arizona|Central|East\-Indiana|Eastern|Hawaii|Indiana\-Starke|Michigan|Mountain|Pacific|Samoa)|UTC|Universal|W\-SU|WET|Zulu))$
    mistake: is not a known time zone; use a name such as UTC or Europe/Berlin
  positive_duration:
    pattern: ^\s*(?:[0-9 ]+(?:\.[0-9 ]+)?(?:m|(?i:ms|s|sec|min|h|hour|d|day|w|week)) *)*(?:[0-9 ]*[1-9][0-9 ]*(?:\.[0-9 ]+)?|[0-9 ]+\.[0-9 ]*[1-9][0-9 ]*)(?:m|(?i:ms|s|sec|min|h|hour|d|day|w|week)) *(?:[0-9 ]+(?:\.[0-9 ]+)?(?:m|(?i:ms|s|sec|min|h|hour|d|day|w|week)) *)*\s*$
    mistake: is not a valid duration longer than 0s; use a value such as 30s, 5m, 1h30m or 7d
  long_duration:
    pattern: ^\s*(?:[0-9 ]+(?:\.[0-9 ]+)?(?:m|(?i:ms|s|sec|min|h|hour|d|day|w|week)) *)+\s*$
    mistake: is not a valid duration; use a value such as 180d or 36h
    but:
      ^\s*0*(?:[1-9][0-9]?|1[01][0-9]|120)\s*m\s*(?:[0-9. ]+(?:d|h|w)[a-z]*\s*)*$: is ambiguous, because m means months in restic and minutes in etcd-dr; use days, such as 180d, or min for minutes
  whole_days:
    pattern: ^\s*(?:[0-9 ]+(?:\.[0-9 ]+)?(?:m|(?i:ms|s|sec|min|h|hour|d|day|w|week)) *)*(?:[0-9 ]*[1-9][0-9 ]*(?:\.[0-9 ]+)?|[0-9 ]+\.[0-9 ]*[1-9][0-9 ]*)(?:m|(?i:ms|s|sec|min|h|hour|d|day|w|week)) *(?:[0-9 ]+(?:\.[0-9 ]+)?(?:m|(?i:ms|s|sec|min|h|hour|d|day|w|week)) *)*\s*$
    mistake: must be a whole number of days; use a value such as 30d
    multiple_of: 86400
  duration:
    pattern: ^\s*(?:[0-9 ]+(?:\.[0-9 ]+)?(?:m|(?i:ms|s|sec|min|h|hour|d|day|w|week)) *)+\s*$
    mistake: is not a valid duration; use a value such as 30s, 5m, 1h30m or 7d
  endpoint:
    pattern: (?i)^\s*https?://(?:\[[0-9a-f.]*:[0-9a-f:.]*(?:%[^\]]*)?\]|[^/@?#\s:\[\]]+):0*(?:[0-9]{1,4}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])/?(?:[?#].*)?[\t\r\n]*$
    mistake: is not a valid etcd endpoint; use the form https://host:port, such as https://10.0.0.1:2379
    but:
      '(?i)^\s*https?://[0-9a-f.]*:[0-9a-f:.]*:': contains an IPv6 address without brackets; use the form https://[fd00::5]:2379
    separator: ',()'
  server:
    pattern: (?s)^https?://[^@]*$
    mistake: is not a valid server URL; use https://host or https://host:port, without credentials
    but:
      '(?i)^\s*https?://[0-9a-f.]*:[0-9a-f:.]*:': contains an IPv6 address without brackets; use the form https://[fd00::5]:2379
  url:
    pattern: ^(?:https?://\S*)?$
    mistake: is not a valid URL; use the form https://host/path
  secret_url:
    pattern: ^(?:https?://\S*)?$
    mistake: is not a valid URL; use the form https://host/path
    is_secret: true
  prefix:
    pattern: ^/*(?:(?:[^/.]|[.][^/.]|[.][.][^/])[^/]*(?:/|$))*/*$
    mistake: is not a valid store prefix; use a prefix such as etcd/prod, without empty, '.' or '..' segments
  base_path:
    pattern: ^(?:/[A-Za-z0-9._~-]+)*/*$
    mistake: is not a valid base path; use a path such as /etcd-dr
    but:
      /[.]{1,2}(?:/|$): must not contain '.' or '..' segments; use a path such as /etcd-dr
  path:
    pattern: (?s)^/.*$
    mistake: is not an absolute path; use a path such as /etc/kubernetes/pki
    but:
      /[.]{2}(?:/|$): must not contain '..' segments; use the resolved path
  network:
    pattern: ^(?:(?:25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(?:[.](?:25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3}(?:/0*(?:[1-9]|[12][0-9]|3[0-2]|[0-9]+[.][0-9.]+))?|[0-9A-Fa-f.]*:[^/]*(?:/0*[1-9][0-9]{0,2})?)$
    mistake: is not a valid address or network, or matches every address; use a value such as 10.0.0.7 or 10.0.0.0/24
    but:
      ^(?:[0-9]+[.][0-9.]*[1-9][0-9.]*/8|[0-9]+[.][0-9]+[.][0-9.]*[1-9][0-9.]*/16|(?:[0-9]+[.]){3}[0-9.]*[1-9][0-9.]*/24)$: has host bits set; use either the address without a prefix length, or the network address, such as 10.0.0.0/8
  header:
    pattern: ^[A-Za-z0-9-]{1,64}$
    mistake: is not a valid HTTP header name; use a name such as X-Forwarded-User
  host:
    pattern: ^[^-\s]\S*$
    mistake: is not a valid host; use an IP address, a host name or a host alias from the ssh configuration
  file_name:
    pattern: ^[^/.-][^/]*$
    mistake: must be a file name without a directory; use a name such as etcd.yaml, and set the directory in manifests_dir
  cluster_name:
    pattern: ^[a-z0-9](?:[a-z0-9._-]{0,61}[a-z0-9])?$
    mistake: is not a valid cluster name; use 1 to 63 lowercase letters, digits, '.', '_' or '-', starting and ending with a letter or digit, such as prod-1
  recipient:
    pattern: ^\s*(?:(?i:age1(?:[ac-hj-np-z02-9]{58}|[a-z0-9+._-]+1[ac-hj-np-z02-9]{6,}))|(?:ssh-ed25519\s+AAAAC3NzaC1lZDI1NTE5AAAAI[A-Za-z0-9+/]{43}|ssh-rsa\s+AAAAB3NzaC1yc2E[A-Za-z0-9+/]{100,}=*)(?:\s.*)?)\s*$
    mistake: is not a valid recipient; use the complete public key from age-keygen (age1 followed by 58 characters), or an ssh-ed25519 or ssh-rsa public key. Do not use the private key
    separator: ',\s*(age1|ssh-)'
    is_secret: true
config:
  clusters:
    name: cluster_name
    etcd:
      endpoints: endpoint
      cacert: file
      cert: file
      key: file
      password_file: file
      dial_timeout: positive_duration
      request_timeout: positive_duration
      ties:
      - together:
        - cert
        - key
      - needs:
        - password_file
        - username
      - distinct: endpoints
    talos:
      config_file: file
      request_timeout: positive_duration
      reboot_timeout: positive_duration
    copies:
      retention:
        keep_within: long_duration
        time_zone: time_zone
    watch:
      drill: cron
      interval: positive_duration
      token_file: file
    schedule:
      cron: cron
      time_zone: time_zone
      jitter: duration
    snapshot:
      stall_timeout: positive_duration
      total_timeout: positive_duration
    retention:
      keep_within: long_duration
      time_zone: time_zone
    health:
      interval: positive_duration
      timeout: positive_duration
    verify:
      cron: cron
      time_zone: time_zone
    control_plane:
      nodes:
        address: host
      ssh:
        identity_file: file
        config_file: file
        connect_timeout: positive_duration
      static_pod:
        manifest: file_name
        writers: file_name
      local:
        root: file
      pods:
        kubeconfig: file
      ties:
      - when:
          platform: ^(?:static-pod|systemd)$
        then:
          nodes: .
        mistake: 'has no nodes; specify them, such as nodes: [{name: cp1, address: "10.0.0.1"}]'
      - when:
          platform: ^local$
        then:
          local: .
        mistake: 'has platform: local; specify its directory with local: {root: …}'
      - when:
          platform: ^pods$
        then:
          pods.statefulset: ^([a-z0-9][a-z0-9-]*/)?[a-z0-9][a-z0-9.-]*$
        mistake: 'has platform: pods; specify its StatefulSet with pods: {statefulset: NAMESPACE/NAME}'
      - when:
          platform: ^pods$
        then:
          nodes: ^$
        mistake: 'has platform: pods, which uses the pods of the StatefulSet as nodes; remove nodes'
    objectives:
      rpo: positive_duration
      rto: positive_duration
      window: positive_duration
    tripwire:
      within: positive_duration
      interval: positive_duration
      timeout: positive_duration
      hold: positive_duration
      ties:
      - times:
          within: 1
          interval: -2
        usual:
          within: 3600.0
          interval: 60.0
        may_be_zero: true
        mistake: 'requires within to be at least twice the interval, so that two key counts can be compared; use values such as within: 1h and interval: 1m'
    drill:
      cron: cron
      time_zone: time_zone
      max_age: positive_duration
      start_timeout: positive_duration
    companions:
      files: path
      node_files: path
      encryption_config: file
    changes:
      interval: positive_duration
      keep: long_duration
    ties:
    - when:
        companions.node_files: .
      then:
        control_plane: .
      mistake: has companions.node_files; configure the nodes in control_plane
    - when:
        copies: .
      then:
        watch: ^$
      mistake: has both copies and watch, but external backups cannot be copied to other stores; specify only one of them
    - when:
        changes.enabled: ^true$
      then:
        watch: ^$
      mistake: has both changes.enabled and watch, but the change log cannot be used with external backups; specify only one of them
    - when:
        changes.enabled: ^true$
        watch: ^$
      then:
        etcd: .
      mistake: has changes.enabled, but the change log cannot be recorded through the Talos machine API; specify etcd with endpoints and a client certificate, or remove changes
  stores:
    prefix: prefix
    s3:
      bucket: bucket
      endpoint: server
      ca_file: file
      credentials_file: file
      access_key_file: file
      secret_key_file: file
      session_token_file: file
      sse_customer_key_file: file
      object_lock_for: whole_days
      connect_timeout: positive_duration
      read_timeout: positive_duration
      call_timeout: positive_duration
      ties:
      - together:
        - access_key_file
        - secret_key_file
      - together:
        - object_lock_mode
        - object_lock_for
      - needs:
        - session_token_file
        - access_key_file
      - when:
          sse_kms_key_id: .
        then:
          sse: ^aws:kms$
        mistake: 'has sse_kms_key_id; also set sse: aws:kms'
      - when:
          sse: ^customer$
        then:
          sse_customer_key_file: .
        mistake: 'has sse: customer; also set sse_customer_key_file'
      - when:
          sse_customer_key_file: .
        then:
          sse: ^customer$
        mistake: 'has sse_customer_key_file; also set sse: customer'
      - when:
          credentials_file: .
        then:
          access_key_file: ^$
        mistake: has both credentials_file and access_key_file; specify only one of them
    azure:
      container: azure_container
      account: azure_account
      endpoint: server
      ca_file: file
      account_key_file: file
      sas_token_file: file
      connection_string_file: file
      object_lock_for: whole_days
      connect_timeout: positive_duration
      read_timeout: positive_duration
      call_timeout: positive_duration
      ties:
      - when:
          account_key_file: .
        then:
          sas_token_file: ^$
        mistake: has both account_key_file and sas_token_file; specify only one of them
      - when:
          account_key_file: .
        then:
          connection_string_file: ^$
        mistake: has both account_key_file and connection_string_file; specify only one of them
      - when:
          sas_token_file: .
        then:
          connection_string_file: ^$
        mistake: has both sas_token_file and connection_string_file; specify only one of them
      - together:
        - object_lock_mode
        - object_lock_for
      - when:
          endpoint: .
        then:
          endpoint: ^[^?;=#]*$
        mistake: has parameters or credentials in endpoint; remove them, and use sas_token_file or connection_string_file
    gcs:
      bucket: gcs_bucket
      endpoint: server
      ca_file: file
      credentials_file: file
      object_lock_for: whole_days
      connect_timeout: positive_duration
      read_timeout: positive_duration
      retry_timeout: positive_duration
      call_timeout: positive_duration
      ties:
      - together:
        - object_lock_mode
        - object_lock_for
    directory:
      path: file
    ties:
    - one:
      - s3
      - azure
      - gcs
      - directory
  encryption:
    recipients: recipient
    recipients_files: file
    identity_files: file
  trust:
    signers_files: file
    signing_key: file
  scratch_dir: file
  state_dir: file
  tools:
    directories: file
  operator:
    listen: listen
    shutdown_grace: positive_duration
    upload_grace: positive_duration
    catalogue_interval: positive_duration
  page:
    listen: listen
    token_file: file
    proxy:
      trusted_addresses: network
      user_header: header
    base_path: base_path
    ties:
    - when:
        enabled: 'true'
        listen: ^(?:[^1l\[]|1[^2]|12[^7]|\[:*\])
        proxy: ^$
      then:
        token_file: .
      mistake: would be exposed without authentication; set page.secretName to a Secret with a token, and remove listen
  notifications:
    url: secret_url
    url_file: file
    routing_key_file: file
    headers_file: file
    ca_file: file
    clusters: cluster_name
    settle: duration
    repeat: duration
    timeout: positive_duration
    runbook_url: url
    ties:
    - when:
        url: .
      then:
        url_file: ^$
      mistake: has both url and url_file; specify only one of them
    - when:
        url: ^$
        url_file: ^$
      then:
        format: ^pagerduty$
      mistake: has neither url nor url_file; specify one of them
    - when:
        format: ^pagerduty$
      then:
        routing_key_file: .
      mistake: 'has format: pagerduty; set routing_key_file to the file that contains the integration key'
    - when:
        routing_key_file: .
      then:
        format: ^pagerduty$
      mistake: 'has routing_key_file; also set format: pagerduty'
  kubernetes:
    kubeconfig: file
    ttl: positive_duration
    resync: positive_duration
    leases:
      duration: positive_duration
      renew_deadline: positive_duration
      retry_period: positive_duration
      request_timeout: positive_duration
      claim_life: positive_duration
      ties:
      - times:
          duration: 1
          renew_deadline: -1
          request_timeout: -2
        usual:
          duration: 30.0
          renew_deadline: 20.0
          request_timeout: 4.0
        may_be_zero: false
        mistake: 'could have two leaders at the same time, because duration must be longer than renew_deadline plus twice request_timeout; use values such as duration: 30s, renew_deadline: 20s and request_timeout: 4s'
      - times:
          renew_deadline: 1
          retry_period: -2
        usual:
          renew_deadline: 20.0
          retry_period: 5.0
        may_be_zero: true
        mistake: 'would lose the lease after one failed renewal, because renew_deadline must be at least twice retry_period; use values such as renew_deadline: 20s and retry_period: 5s'
gaps:
  '@hourly': 3600
  '@daily': 86400
  '@midnight': 86400
  '@weekly': 604800
  '@monthly': 2419200
  '@yearly': 31536000
  '@annually': 31536000
  '* * * * *': 60
  0 * * * *: 3600
  0 0 * * *: 86400
  0 0 * * 0: 604800
  0 0 1 * *: 2419200
  '*/1 * * * *': 60
  '*/2 * * * *': 120
  '*/3 * * * *': 180
  '*/4 * * * *': 240
  '*/5 * * * *': 300
  '*/6 * * * *': 360
  '*/7 * * * *': 240
  '*/8 * * * *': 240
  '*/9 * * * *': 360
  '*/10 * * * *': 600
  '*/11 * * * *': 300
  '*/12 * * * *': 720
  '*/13 * * * *': 480
  '*/14 * * * *': 240
  '*/15 * * * *': 900
  '*/16 * * * *': 720
  '*/17 * * * *': 540
  '*/18 * * * *': 360
  '*/19 * * * *': 180
  '*/20 * * * *': 1200
  '*/21 * * * *': 1080
  '*/22 * * * *': 960
  '*/23 * * * *': 840
  '*/24 * * * *': 720
  '*/25 * * * *': 600
  '*/26 * * * *': 480
  '*/27 * * * *': 360
  '*/28 * * * *': 240
  '*/29 * * * *': 120
  '*/30 * * * *': 1800
  '*/31 * * * *': 1740
  '*/32 * * * *': 1680
  '*/33 * * * *': 1620
  '*/34 * * * *': 1560
  '*/35 * * * *': 1500
  '*/36 * * * *': 1440
  '*/37 * * * *': 1380
  '*/38 * * * *': 1320
  '*/39 * * * *': 1260
  '*/40 * * * *': 1200
  '*/41 * * * *': 1140
  '*/42 * * * *': 1080
  '*/43 * * * *': 1020
  '*/44 * * * *': 960
  '*/45 * * * *': 900
  '*/46 * * * *': 840
  '*/47 * * * *': 780
  '*/48 * * * *': 720
  '*/49 * * * *': 660
  '*/50 * * * *': 600
  '*/51 * * * *': 540
  '*/52 * * * *': 480
  '*/53 * * * *': 420
  '*/54 * * * *': 360
  '*/55 * * * *': 300
  '*/56 * * * *': 240
  '*/57 * * * *': 180
  '*/58 * * * *': 120
  '*/59 * * * *': 60
  0 */1 * * *: 3600
  0 */2 * * *: 7200
  0 */3 * * *: 10800
  0 */4 * * *: 14400
  0 */5 * * *: 14400
  0 */6 * * *: 21600
  0 */7 * * *: 10800
  0 */8 * * *: 28800
  0 */9 * * *: 21600
  0 */10 * * *: 14400
  0 */11 * * *: 7200
  0 */12 * * *: 43200
  0 */13 * * *: 39600
  0 */14 * * *: 36000
  0 */15 * * *: 32400
  0 */16 * * *: 28800
  0 */17 * * *: 25200
  0 */18 * * *: 21600
  0 */19 * * *: 18000
  0 */20 * * *: 14400
  0 */21 * * *: 10800
  0 */22 * * *: 7200
  0 */23 * * *: 3600
intervals:
- seconds: 60
  fields: '* * * * *'
- seconds: 120
  fields: '*/2 * * * *'
- seconds: 180
  fields: '*/3 * * * *'
- seconds: 240
  fields: '*/4 * * * *'
- seconds: 300
  fields: '*/5 * * * *'
- seconds: 360
  fields: '*/6 * * * *'
- seconds: 600
  fields: '*/10 * * * *'
- seconds: 720
  fields: '*/12 * * * *'
- seconds: 900
  fields: '*/15 * * * *'
- seconds: 1200
  fields: '*/20 * * * *'
- seconds: 1800
  fields: '*/30 * * * *'
- seconds: 3600
  fields: 0 * * * *
- seconds: 7200
  fields: 0 */2 * * *
- seconds: 10800
  fields: 0 */3 * * *
- seconds: 14400
  fields: 0 */4 * * *
- seconds: 21600
  fields: 0 */6 * * *
- seconds: 28800
  fields: 0 */8 * * *
- seconds: 43200
  fields: 0 */12 * * *
- seconds: 86400
  fields: 0 0 * * *
seconds:
  ms: 0.001
  s: 1.0
  sec: 1.0
  m: 60.0
  min: 60.0
  h: 3600.0
  hour: 3600.0
  d: 86400.0
  day: 86400.0
  w: 604800.0
  week: 604800.0
checksum:
  begin: zd6dzu
  letters: qpzry9x8gf2tvdw0s3jn54khce6mua7l
  xor:
  - qpzry9x8gf2tvdw0s3jn54khce6mua7l
  - pqrz9y8xfgt2dv0w3snj45hkecm6aul7
  - zrqpx8y92tgfw0vdjns3kh546mce7lua
  - rzpq8x9yt2fg0wdvnj3shk45m6ecl7au
  - y9x8qpzrvdw0gf2t54khs3jnua7lce6m
  - 9y8xpqrzdv0wfgt245hk3snjaul7ecm6
  - x8y9zrqpw0vd2tgfkh54jns37lua6mce
  - 8x9yrzpq0wdvt2fghk45nj3sl7aum6ec
  - gf2tvdw0qpzry9x8ce6mua7ls3jn54kh
  - fgt2dv0wpqrz9y8xecm6aul73snj45hk
  - 2tgfw0vdzrqpx8y96mce7luajns3kh54
  - t2fg0wdvrzpq8x9ym6ecl7aunj3shk45
  - vdw0gf2ty9x8qpzrua7lce6m54khs3jn
  - dv0wfgt29y8xpqrzaul7ecm645hk3snj
  - w0vd2tgfx8y9zrqp7lua6mcekh54jns3
  - 0wdvt2fg8x9yrzpql7aum6echk45nj3s
  - s3jn54khce6mua7lqpzry9x8gf2tvdw0
  - 3snj45hkecm6aul7pqrz9y8xfgt2dv0w
  - jns3kh546mce7luazrqpx8y92tgfw0vd
  - nj3shk45m6ecl7aurzpq8x9yt2fg0wdv
  - 54khs3jnua7lce6my9x8qpzrvdw0gf2t
  - 45hk3snjaul7ecm69y8xpqrzdv0wfgt2
  - kh54jns37lua6mcex8y9zrqpw0vd2tgf
  - hk45nj3sl7aum6ec8x9yrzpq0wdvt2fg
  - ce6mua7ls3jn54khgf2tvdw0qpzry9x8
  - ecm6aul73snj45hkfgt2dv0wpqrz9y8x
  - 6mce7luajns3kh542tgfw0vdzrqpx8y9
  - m6ecl7aunj3shk45t2fg0wdvrzpq8x9y
  - ua7lce6m54khs3jnvdw0gf2ty9x8qpzr
  - aul7ecm645hk3snjdv0wfgt29y8xpqrz
  - 7lua6mcekh54jns3w0vd2tgfx8y9zrqp
  - l7aum6echk45nj3s0wdvt2fg8x9yrzpq
  feedback:
  - qqqqqq
  - ak54aj
  - n9prnd
  - wn4kwl
  - 02zx06
  - juknjg
  - u0r9uh
  - pehsp9
  - 75yv7a
  - rzser0
  - d390ds
  - s836sz
  - 37x238
  - vgjlv4
  - zm8fz2
  - ldnulc
  - 4pgc4n
  - ghudgp
  - xyfmx7
  - mjawmv
  - 6t276f
  - 8a7t8m
  - fwtafy
  - 5clg5k
  - t4v5tw
  - krcpku
  - csdhcr
  - 9xez93
  - ylwjy5
  - ef68ex
  - h603he
  - 2vmy2t
numbers:
  SUN: 0
  MON: 1
  TUE: 2
  WED: 3
  THU: 4
  FRI: 5
  SAT: 6
  JAN: 1
  FEB: 2
  MAR: 3
  APR: 4
  MAY: 5
  JUN: 6
  JUL: 7
  AUG: 8
  SEP: 9
  OCT: 10
  NOV: 11
  DEC: 12
